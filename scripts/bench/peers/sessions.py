"""A new database of each kind, with one open session of the database's own client program."""

import getpass
import subprocess
import tempfile
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path

from postgres import Postgres, program
from processes import Failure, Process, end_with_parent, free_port, run


@dataclass
class Session:
    client: subprocess.Popen[str]
    # The database, as a runner names it.
    url: str
    # A query for two rows: the runner's reads of tables so far, and all its statements. Empty if the database doesn't count them.
    counters: str

    def ask(self, statements: str) -> list[str]:
        """Runs statements, and waits for their rows."""
        assert self.client.stdin and self.client.stdout
        self.client.stdin.write(f"{statements};\nselect 'bench: done';\n")
        self.client.stdin.flush()
        rows: list[str] = []
        while row := self.client.stdout.readline():
            if row == "bench: done\n":
                return rows
            rows.append(row.strip())
        raise Failure(f"the database's client has ended at: {statements[:80]}")


@contextmanager
def connected(command: list[str], url: str, counters: str = "") -> Generator[Session]:
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True, preexec_fn=end_with_parent) as client:
        yield Session(client, url, counters)


@contextmanager
def postgres() -> Generator[Session]:
    counters = """select unnest(array[coalesce(sum(calls) filter (where query ~ 'hourhand_'), 0), coalesce(sum(calls), 0)])
        from pg_stat_statements where userid = 'runner'::regrole"""
    with Postgres("--shared_preload_libraries=pg_stat_statements") as server:
        server.renew("create extension pg_stat_statements", "create role runner login superuser")
        psql = [program("psql"), "--no-psqlrc", "--quiet", "--no-align", "--tuples-only", "--set", "ON_ERROR_STOP=1", server.url]
        with connected(psql, server.url.replace("bench@", "runner@"), counters) as session:
            yield session


@contextmanager
def mariadb() -> Generator[Session]:
    counters = """select coalesce(sum(select_commands), 0) from information_schema.user_statistics where user = 'runner' union all
        select coalesce(sum(select_commands + update_commands + other_commands), 0) from information_schema.user_statistics where user = 'runner'"""
    with tempfile.TemporaryDirectory(prefix="hourhand-peers-", dir="/var/tmp") as name:
        folder, port = Path(name), free_port()
        own = ["--no-defaults", f"--datadir={folder}/data", f"--tmpdir={folder}", f"--user={getpass.getuser()}"]
        socket = f"--socket={folder}/socket"
        run(["mariadb-install-db", *own, "--auth-root-authentication-method=normal", "--skip-test-db"], folder)
        command = ["/usr/sbin/mariadbd", *own, socket, "--bind-address=127.0.0.1", f"--port={port}", "--character-set-server=utf8mb4", "--userstat"]
        with Process(command, folder / "mariadb.log", folder) as server:
            server.wait_for("ready for connections")
            client = ["mariadb", "--no-defaults", socket, "--user=root", "--batch", "--unbuffered", "--skip-column-names"]
            with connected(client, f"mysql://runner@127.0.0.1:{port}/shop", counters) as session:
                session.ask("create database shop; use shop; create user runner; grant all on shop.* to runner")
                yield session


@contextmanager
def sqlite() -> Generator[Session]:
    with tempfile.TemporaryDirectory(prefix="hourhand-peers-", dir="/var/tmp") as folder:
        client = ["sqlite3", "-init", "/dev/null", "-batch", "-bail", "-cmd", ".timeout 60000", f"{folder}/shop.db"]
        with connected(client, f"sqlite:{folder}/shop.db") as session:
            session.ask("pragma journal_mode = wal")
            yield session
