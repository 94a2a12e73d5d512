"""Checks the history of lock holders that the pods of anchors/examples/orders have printed.

All pods read the same clock, so their times can be compared.
"""

import re
from dataclasses import dataclass
from itertools import groupby, pairwise

# A line without its end is still being written.
HOLDING = re.compile(r"^holding (\w+) token=(\d+) at=([\d.]+)\n", re.MULTILINE)
BILLED = re.compile(r"^billed token=(\d+) count=(\d+) founded=(\S+) (\w+)\n", re.MULTILINE)


@dataclass(order=True)
class Holding:
    """A time at which a pod knew that it held a claim."""

    at: float
    token: int
    pod: str


@dataclass(order=True)
class Bill:
    """An acknowledged increment of the counter, under the lock."""

    token: int
    count: int
    lineage: str
    origin: str
    pod: str


class History:
    def __init__(self, logs: dict[str, str]) -> None:
        self.claims: dict[str, list[Holding]] = {"leader": [], "lock": []}
        self.bills: list[Bill] = []
        for pod, log in logs.items():
            for claim, token, at in HOLDING.findall(log):
                self.claims[claim].append(Holding(float(at), int(token), pod))
            for token, count, lineage, origin in BILLED.findall(log):
                self.bills.append(Bill(int(token), int(count), lineage, origin, pod))
        for entries in self.bills, *self.claims.values():
            entries.sort()

    def holders_since(self, claim: str, time: float) -> set[str]:
        return {holding.pod for holding in self.claims[claim] if holding.at > time}

    def longest_pause(self, since: float) -> float:
        """Returns the longest time without a leader that has ended after `since`."""
        pairs = pairwise(self.claims["leader"])
        return max(later.at - earlier.at for earlier, later in pairs if later.at > since)

    def origins(self) -> list[str]:
        """Returns `empty` or `survivor` for each cluster that has served."""
        return [next(bills).origin for _, bills in groupby(self.bills, lambda bill: bill.lineage)]

    def check_no_write_lost(self) -> None:
        """`check` allows a new cluster to lose writes, and this does not."""
        for earlier, later in pairwise(self.bills):
            assert later.count > earlier.count, f"a lost write: {earlier}, then {later}"

    def check(self, expected_origins: list[str]) -> None:
        """`expected_origins` has `empty` or `survivor` for each cluster that must have served."""
        for claim, holdings in self.claims.items():
            assert holdings, f"the {claim} was never held"
            # If two terms overlap, the lower token appears again after the higher one.
            for earlier, later in pairwise(holdings):
                is_same_term = (earlier.token, earlier.pod) == (later.token, later.pod)
                assert is_same_term or earlier.token < later.token, (
                    f"an overlap or a lower token of the {claim}: {earlier}, then {later}"
                )

        for earlier, later in pairwise(self.bills):
            if later.lineage == earlier.lineage:
                assert later.count > earlier.count, f"a lost write: {earlier}, then {later}"
        origins = self.origins()
        assert origins == expected_origins, f"the clusters were {origins}, not {expected_origins}"
