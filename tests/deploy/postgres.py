"""A PostgreSQL server, by default on loopback. Only the user `with_password` needs a password."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import ExitStack
from pathlib import Path

from control_plane import free_ports, until


class Postgres:
    """A server that runs until `cleanup` is closed."""

    def __init__(self, cleanup: ExitStack, host: str = "127.0.0.1") -> None:
        # Debian keeps the server's programs out of PATH.
        debian = max(Path("/usr/lib/postgresql").glob("*/bin/initdb"), default=None)
        initdb = shutil.which("initdb") or debian
        assert initdb, "PostgreSQL is missing: apt-get install postgresql"
        self.cleanup = cleanup
        self.programs = Path(initdb).resolve().parent
        self.directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
        self.certificate = self.directory / "data/server.crt"
        # PostgreSQL refuses to run as root.
        self.user = "nobody" if os.geteuid() == 0 else None
        if self.user:
            shutil.chown(self.directory, self.user)

        options = "--no-sync --no-locale --encoding=UTF8 --auth=trust --username=postgres data"
        self.run(initdb, *options.split())
        rules = "host all with_password samenet scram-sha-256\nhost all all samenet trust\n"
        (self.directory / "data/pg_hba.conf").write_text(rules)
        request = (
            "req -x509 -newkey rsa:2048 -nodes -keyout data/server.key -out data/server.crt "
            f"-subj /CN=test -addext subjectAltName=IP:{host} -addext basicConstraints=CA:FALSE"
        )
        self.run("openssl", *request.split())
        self.host = host
        [self.port] = free_ports(1)
        self.address = ["-h", host, "-p", str(self.port)]
        self.start()

    def start(self) -> None:
        options = ["-D", "data", "-k", "", "--ssl=on", "--log-min-messages=fatal", *self.address]
        self.server = self.spawn(self.programs / "postgres", *options)
        self.await_port(self.port)

    def crash(self) -> None:
        """Stops the server without a checkpoint, so that its next start replays the log."""
        self.server.send_signal(signal.SIGQUIT)
        self.server.wait()

    def execute(self, statements: str) -> None:
        self.run(self.programs / "psql", *self.address, "-X", "-U", "postgres", "-c", statements)

    def start_pgbouncer(self, user: str) -> int:
        """Returns the port of a pooler that has a database for each pool mode, with its name.

        The databases `application` and `anchor` have one connection each, as the user `crowded`.
        """
        program = shutil.which("pgbouncer") or shutil.which("/usr/sbin/pgbouncer")
        assert program, "pgbouncer is missing: apt-get install pgbouncer"
        [port] = free_ports(1)
        server = f"host={self.host} port={self.port} dbname=postgres"
        target = f"{server} user={user}"
        lines = [
            "[databases]",
            f"session = {target} pool_mode=session",
            # The clients outnumber these connections, and so have to share them.
            f"transaction = {target} pool_mode=transaction pool_size=2",
            f"statement = {target} pool_mode=statement pool_size=2",
            f"application = {server} user=crowded pool_mode=transaction pool_size=1",
            f"anchor = {server} user=crowded pool_mode=transaction pool_size=1",
            "[pgbouncer]",
            f"listen_addr = {self.host}",
            f"listen_port = {port}",
            "unix_socket_dir =",
            "auth_type = any",
        ]
        (self.directory / "pgbouncer.ini").write_text("\n".join(lines) + "\n")
        self.cleanup.callback(self.spawn(program, "--quiet", "pgbouncer.ini").kill)
        self.await_port(port)
        return port

    def await_port(self, port: int) -> None:
        options = ["--quiet", "--username=postgres", f"--host={self.host}", f"--port={port}"]
        command = [self.programs / "pg_isready", *options]
        until(f"a server at port {port}", lambda: subprocess.run(command).returncode == 0)

    def spawn(self, *command: str | Path) -> subprocess.Popen[bytes]:
        process = subprocess.Popen(command, user=self.user, cwd=self.directory)
        self.cleanup.callback(process.wait)
        self.cleanup.callback(process.send_signal, signal.SIGQUIT)
        return process

    def run(self, *command: str | Path) -> None:
        result = subprocess.run(
            command, user=self.user, cwd=self.directory, capture_output=True, text=True
        )
        assert result.returncode == 0, result.stderr
