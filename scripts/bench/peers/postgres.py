"""The PostgreSQL server in which jobs close orders."""

import os
import shutil
import signal
import subprocess
import tempfile
from contextlib import suppress
from pathlib import Path

from processes import Failure, Process, free_port, run


def program(name: str) -> str:
    """A program of the newest PostgreSQL that Debian's packages have installed."""
    found = sorted(Path("/usr/lib/postgresql").glob("*/bin/postgres"), key=lambda path: float(path.parts[-3]))
    if not found:
        raise Failure("PostgreSQL is missing: scripts/build/setup.sh peers installs it")
    return str(found[-1].with_name(name))


class Postgres(Process):
    """A new server on a free port, with the default settings: each commit waits for the disk."""

    def __init__(self) -> None:
        # The user postgres may be unable to enter the source directory, and /tmp may be in memory.
        self.folder = Path(tempfile.mkdtemp(prefix="hourhand-peers-", dir="/var/tmp"))
        self.port = free_port()
        self.url = f"postgresql://bench@127.0.0.1:{self.port}/shop"
        try:
            self.start()
        except BaseException:
            shutil.rmtree(self.folder, ignore_errors=True)
            raise

    def start(self) -> None:
        initdb, postgres = program("initdb"), program("postgres")
        user: list[str] = []
        # PostgreSQL does not run as root.
        if os.geteuid() == 0:
            shutil.chown(self.folder, "postgres")
            user = ["setpriv", "--reuid", "postgres", "--regid", "postgres", "--clear-groups", "--pdeathsig", "keep"]
        run([*user, initdb, "--username", "bench", "--auth", "trust", "--encoding", "UTF8", "--no-locale", "data"], self.folder)
        super().__init__([*user, postgres, "-D", "data", "-h", "127.0.0.1", "-p", str(self.port), "-k", ""],
                         self.folder / "postgres.log", self.folder)
        self.wait_for("ready to accept connections")

    def __exit__(self, *_: object) -> None:
        # SIGKILL would leave its shared memory behind.
        self.child.send_signal(signal.SIGQUIT)
        with suppress(subprocess.TimeoutExpired):
            self.child.wait(10)
        super().__exit__()
        shutil.rmtree(self.folder, ignore_errors=True)

    def ask(self, *statements: str, database: str = "shop") -> str:
        """Runs statements in turn; their rows, with `|` between the columns."""
        commands = [word for statement in statements for word in ("--command", statement)]
        return run([program("psql"), "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set", "ON_ERROR_STOP=1",
                    self.url.removesuffix("shop") + database, *commands], self.folder).strip()

    def renew(self, *statements: str) -> None:
        """Replaces the database with an empty one, and runs the statements there."""
        self.ask("drop database if exists shop with (force)", "create database shop", database="postgres")
        self.ask(*statements)
