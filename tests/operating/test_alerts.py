"""Causes the incident of each alert on real processes, and sees Prometheus raise and clear it.

The rules are those of examples/monitoring, with all times divided by SPEEDUP. The tests mostly
wait, so they run at the same time, each with its own cluster and Prometheus.
"""

import functools
import os
import re
import shutil
import signal
import subprocess
import time
import unittest
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from pathlib import Path

from cluster import NAMES, ROOT, free_address, program, until
from prometheus import RULES, ScrapedTest

SPEEDUP = 15
PATIENCE_SECONDS = 300
COVERED: set[str] = set()
Test = Callable[["AlertTest"], None]


def shorten(rules: str) -> str:
    def divide(match: re.Match[str]) -> str:
        seconds = int(match["count"]) * {"s": 1, "m": 60, "h": 3_600}[match["unit"]]
        return f"{match['context']}{seconds * 1_000 // SPEEDUP}ms"

    return re.sub(r"(?P<context>for: |offset |\[)(?P<count>\d+)(?P<unit>[smh])\b", divide, rules)


def covers(*alerts: str) -> Callable[[Test], Test]:
    """Declares the alerts of a test, which fails unless it has seen each one fire and clear."""
    COVERED.update(alerts)

    def decorate(test: Test) -> Test:
        @functools.wraps(test)
        def run(self: AlertTest) -> None:
            test(self)
            self.assertEqual(self.cleared, set(alerts))

        return run

    return decorate


class AlertTest(ScrapedTest):
    names = ("web-1",)

    def setUp(self) -> None:
        super().setUp()
        self.raised: dict[str, str] = {}
        self.cleared: set[str] = set()
        targets = self.start_targets()
        job = {"job_name": "orders", "static_configs": [{"targets": targets}]}
        self.start_prometheus(shorten(RULES), [job])
        self.await_query(f"count(sum_over_time(up[1m]) > 2) == {len(targets)}")

    def is_settled(self) -> bool:
        return self.run_command("health").returncode == 0

    def start_targets(self) -> list[str]:
        page = free_address()
        self.start_page("--metrics-listen", page)
        return [*self.metrics.values(), page]

    def await_query(self, query: str) -> None:
        until(query, lambda: self.query(query), PATIENCE_SECONDS)

    def await_silence(self, selector: str) -> None:
        # An alert also ends when its target cannot be scraped.
        self.await_query(
            f"absent_over_time({selector}[3s]) and on () min(min_over_time(up[3s])) == 1"
        )

    @contextmanager
    def raises(self, *alerts: str, **labels: str) -> Iterator[None]:
        """Checks that the alerts are silent before the block, and fire after it."""
        matchers = "".join(f',{name}="{value}"' for name, value in labels.items())
        selectors = {alert: f'ALERTS{{alertname="Quorate{alert}"{matchers}}}' for alert in alerts}
        for selector in selectors.values():
            self.await_silence(selector)
        yield
        for alert, selector in selectors.items():
            firing = selector.replace("}", ',alertstate="firing"}')
            self.await_query(f"last_over_time({firing}[3s])")
            self.raised[selector] = alert

    def await_all_clear(self) -> None:
        for selector, alert in self.raised.items():
            self.await_silence(selector)
            self.cleared.add(alert)
        self.raised.clear()

    def kill(self, name: str) -> None:
        self.instances[name].kill()
        self.instances[name].wait()

    def restart(self, name: str) -> None:
        self.kill(name)
        self.instances[name] = self.start_instance(name)


class Members(AlertTest):
    names = NAMES

    @covers("NoSpareVoter", "MemberBehind", "NoLeader", "JobsUnknown")
    def test_voters_die(self) -> None:
        self.await_query("count(quorate_voters == 3) == 3")
        with self.raises("NoLeader", "JobsUnknown"):
            with self.raises("NoSpareVoter", "MemberBehind"):
                self.kill("web-3")
            self.kill("web-2")
        self.restart("web-2")
        self.restart("web-3")
        self.await_query("count(quorate_has_leader == 1) == 3")
        self.await_all_clear()

    @covers("FrequentElections")
    def test_leaders_keep_freezing(self) -> None:
        def freeze_leader() -> bool:
            leaders = until("a leader", lambda: self.query('quorate_role{role="leader"} == 1'))
            address = leaders[0]["metric"]["instance"]
            [name] = [name for name in self.names if self.metrics[name] == address]
            self.instances[name].send_signal(signal.SIGSTOP)
            self.await_query(f'quorate_role{{role="leader",instance!="{address}"}} == 1')
            self.instances[name].send_signal(signal.SIGCONT)
            self.await_query('count(quorate_role{role="follower"} == 1) == 2')
            return bool(self.query('ALERTS{alertname="QuorateFrequentElections"}'))

        self.await_query("count(quorate_voters == 3) == 3")
        with self.raises("FrequentElections"):
            until("enough elections", freeze_leader, PATIENCE_SECONDS)
        self.await_all_clear()


class Disks(AlertTest):
    def wrapper(self) -> list[str]:
        """Gives the instance a small disk of its own, whose syncs the test can delay."""
        library = self.directory / "slow_disk.so"
        source = ROOT / "tests/chaos/slow_disk.c"
        subprocess.run(
            [program("cc", "gcc"), "-shared", "-fPIC", "-o", library, source], check=True
        )
        mount = 'mkdir -p "$0" && mount -t tmpfs -o size=400m,mode=700 none "$0" && exec env "$@"'
        command = [program("unshare", "util-linux"), "--map-root-user", "--mount"]
        command += ["sh", "-c", mount, f"{self.directory}/instance-0"]
        return [*command, f"LD_PRELOAD={library}", f"DISK_DELAY={self.directory}/delay"]

    @covers("DiskSlow", "DiskFillsUp", "Ended")
    def test_a_disk_slows_down_fills_up_and_fails(self) -> None:
        disk = Path(f"/proc/{self.instances['web-1'].pid}/root{self.directory}/instance-0")
        with self.raises("DiskSlow"):
            (self.directory / "delay").write_bytes(bytes(200))
        (self.directory / "delay").unlink()
        with self.raises("DiskFillsUp"), (disk / "filler").open("wb") as filler:
            os.posix_fallocate(filler.fileno(), 0, shutil.disk_usage(disk).free - (200 << 20))
        (disk / "filler").unlink()
        self.await_all_clear()

        with self.raises("Ended"):
            for file in disk.iterdir():
                file.unlink()
        self.assertEqual(self.query('ALERTS{alertname="QuorateNoLeader"}'), [])
        self.restart("web-1")
        self.await_query("quorate_has_leader == 1")
        self.await_all_clear()


class Certificates(AlertTest):
    names = ()

    def is_settled(self) -> bool:
        return True

    def start_targets(self) -> list[str]:
        return [self.start_server_with_certificate()]

    @covers("CertificateNotRenewed", "CertificateExpired")
    def test_a_certificate_runs_out(self) -> None:
        with self.raises("CertificateNotRenewed", "CertificateExpired", port="zookeeper"):
            # The server reloads it within 30 s, and refuses one that has expired by then.
            self.issue_certificate(seconds_left=60)
        self.issue_certificate()
        self.await_all_clear()


class Jobs(AlertTest):
    @covers("ScheduledRunFailed", "JobFailing", "JobStalled", "JobProblem", "JobsHidden")
    def test_jobs_fail_hang_and_are_hidden(self) -> None:
        with self.raises("ScheduledRunFailed", path="/invoices"):
            self.say("set", "/test/fail-invoices", "no disk")
        self.say("rm", "/test/fail-invoices")
        with self.raises("JobFailing", path="/leader"):
            self.say("set", "/test/fail-leader", "no queue")
        self.say("rm", "/test/fail-leader")
        with self.raises("JobStalled", "JobProblem", path="/ingest"):
            self.say("set", "/test/hang-ingest", "web-1")
        self.say("rm", "/test/hang-ingest")
        with self.raises("JobsHidden"):
            self.say("set", "/tenant/job", "")
            self.say("acl", "/tenant", "world:anyone:a")
        self.say("acl", "/tenant", "world:anyone:rwcda")
        self.await_all_clear()

    @covers("ClaimLost")
    def test_the_first_loss_of_a_claim(self) -> None:
        for path in ("/report", "/leader", "/ingest"):
            with self.raises("ClaimLost", path=path, cause="deleted"):
                self.holder(path)
                self.say("evict", path, "--instance", "web-1")
        self.await_all_clear()

    @covers("ElectionVacant")
    def test_the_only_candidate_is_drained(self) -> None:
        self.say("set", "/test/migrate", "web-1")
        self.await_query('quorate_recipe_holders{path="/migration"} == 0')
        self.say("rm", "/test/migrate")
        with self.raises("ElectionVacant", path="/leader"):
            self.say("drain", "web-1", "--force")
        finished = 'ALERTS{alertname="QuorateElectionVacant",path="/migration"}'
        self.assertEqual(self.query(finished), [])
        self.say("undrain", "web-1")
        self.await_all_clear()

        with self.raises("ElectionVacant", path="/leader"):
            self.say("drain", "web-1", "--force")
            self.restart("web-1")
            # A process that has never led has no series of holders.
            holders = 'quorate_recipe_holders{path="/leader"}[5s]'
            self.await_query(f"absent_over_time({holders}) and on () quorate_has_leader == 1")
        self.say("undrain", "web-1")
        self.await_all_clear()

    @covers("ScheduledRunLost")
    def test_an_outage_outlasts_the_delay_that_a_schedule_allows(self) -> None:
        self.say("set", "/test/digest", "web-1")
        self.await_query('quorate_schedule_runs_total{path="/digest",outcome="ok"} > 0')
        with self.raises("ScheduledRunLost", path="/digest", outcome="missed"):
            self.kill("web-1")
            time.sleep(15)
            self.restart("web-1")
        self.await_all_clear()


class Coverage(unittest.TestCase):
    def test_each_alert_has_an_incident(self) -> None:
        covered = {f"Quorate{alert}" for alert in COVERED}
        self.assertEqual(covered, set(re.findall(r"alert: (\w+)", RULES)))


class ConcurrentSuite(unittest.TestSuite):
    def run(self, result: unittest.TestResult, debug: bool = False) -> unittest.TestResult:
        with ThreadPoolExecutor(max_workers=max(self.countTestCases(), 1)) as pool:
            list(pool.map(lambda test: test(result), self))
        return result


def load_tests(_: unittest.TestLoader, suites: unittest.TestSuite, __: str) -> unittest.TestSuite:
    return ConcurrentSuite(test for suite in suites for test in suite)
