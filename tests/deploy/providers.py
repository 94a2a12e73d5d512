"""Runs a build of providers.rs.in against the servers of all three anchors, for .ci/providers.sh.

The program has fixed ports, so run this in a network namespace of its own:

    unshare --net python3 tests/deploy/providers.py PROGRAM
"""

import os
import re
import subprocess
import sys
from contextlib import ExitStack
from pathlib import Path

from control_plane import WAIT_SECONDS_MAX, ControlPlane, until
from postgres import Postgres
from seaweedfs import Seaweedfs

ROOT = Path(__file__).resolve().parents[2]
RUNS = "never none", "before ring", "before aws-lc-rs", "after ring", "after aws-lc-rs"


def main(program: str) -> None:
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    os.environ |= {"no_proxy": "*", "NO_PROXY": "*"}
    with ExitStack() as cleanup:
        plane = ControlPlane(cleanup)
        until("the namespace", lambda: plane.kubectl("get", "ns", "default").returncode == 0)
        database = Postgres(cleanup)
        database.execute(
            "CREATE TABLE quorate_anchors (name text PRIMARY KEY, record text NOT NULL)"
        )
        store = Seaweedfs(cleanup)
        manual = (ROOT / "docs/securing.md").read_text()
        [commands] = re.findall(r"```console\n(openssl req -x509.*?)```", manual, re.DOTALL)
        subprocess.run(["sh", "-ec", commands], cwd=plane.directory, check=True)
        variables = {
            "KUBECONFIG": plane.environment["KUBECONFIG"],
            "DATABASE_URL": f"host=127.0.0.1 port={database.port} user=postgres sslmode=require",
            "DATABASE_CA": str(database.certificate),
            "AWS_ACCESS_KEY_ID": store.access_key,
            "AWS_SECRET_ACCESS_KEY": store.secret_key,
            "AWS_ENDPOINT": f"http://127.0.0.1:{store.port}",
            "AWS_ALLOW_HTTP": "true",
        }
        for run in RUNS:
            command = [program, *run.split()]
            subprocess.run(
                command, env=variables, cwd=plane.directory, timeout=WAIT_SECONDS_MAX, check=True
            )
            print(f"ok {run}", flush=True)


if __name__ == "__main__":
    main(sys.argv[1])
