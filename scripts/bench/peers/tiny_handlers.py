"""A project with many empty handlers, each with its own module, kind and queue."""

import os
import sqlite3
import tempfile
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path

from processes import Embedded, Failure, Process, Redis, Store, run
from queues import HOME, PAYLOAD, ROOT

BINARY = Path(os.environ.get("HOURHAND_BIN", ROOT / "target/release/hourhand")).resolve()
STORES = ["redis", "embedded"]
SERVING = "the runner serves"
PATIENCE_S = 600

PAUSED_KEY = "hourhand:{0}:paused"
TOTALS_KEY = "hourhand:{0}:totals"
RESUME_ALL = """
for _, kind in ipairs(ARGV) do
  redis.call('PUBLISH', 'hourhand:{0}:wake', 'due ' .. kind .. ':' .. kind .. ' 0')
end
return redis.call('DEL', KEYS[1])
"""
SUM_OF_FIELDS = """
local sum = 0
for _, value in ipairs(redis.call('HMGET', KEYS[1], unpack(ARGV))) do
  sum = sum + (value or 0)
end
return sum
"""


def empty_module(number: int) -> bytes:
    """A command module that only drops a constant, so that each number gives different code."""
    header = b"\0asm\1\0\0\0"
    types = b"\x01\x04\x01\x60\0\0"
    functions = b"\x03\x02\x01\0"
    memories = b"\x05\x03\x01\0\x01"
    exports = b"\x07\x13\x02\x06memory\x02\0\x06_start\0\0"
    # f32.const, drop, end
    code = b"\x0a\x0a\x01\x08\0\x43" + number.to_bytes(4, "little") + b"\x1a\x0b"
    return header + types + functions + memories + exports + code


@contextmanager
def temporary_directory() -> Iterator[Path]:
    """Not in /tmp, which may be in memory."""
    HOME.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=HOME) as name:
        yield Path(name)


class TinyProject:
    """The handlers and a new store. Closing the stack ends all its processes."""

    def __init__(self, stack: ExitStack, store: str, kinds: int, cache: Path) -> None:
        self.stack = stack
        self.home = stack.enter_context(temporary_directory())
        self.store: Store
        if store == "redis":
            self.store = stack.enter_context(Redis(self.home / "store"))
        else:
            self.store = Embedded(self.home / "store")

        self.kinds = [f"kind_{number:04}" for number in range(kinds)]
        (self.home / "handlers").mkdir()
        for number, kind in enumerate(self.kinds):
            self.install(kind, empty_module(number))

        self.env = {name: value for name, value in os.environ.items() if not name.startswith(("HOURHAND_", "REDIS_"))}
        self.env["HOURHAND_STORE"] = self.store.url
        self.env["HOURHAND_STATE_DIR"] = str(self.home / "state")
        self.env["HOURHAND_CACHE_DIR"] = str(cache)

    def install(self, kind: str, module: bytes) -> None:
        staged = self.home / "staged.wasm"
        staged.write_bytes(module)
        staged.replace(self.home / "handlers" / f"{kind}.wasm")

    def command(self, *words: str) -> str:
        return run([str(BINARY), *words], self.home, self.env)

    def write_jobs(self, kinds: list[str]) -> Path:
        """Writes a file for `enqueue --ndjson`, with one job for each item."""
        file = self.home / "jobs.ndjson"
        file.write_text("".join(f'{{"kind":"{kind}","payload":{PAYLOAD}}}\n' for kind in kinds))
        return file

    def spawn_runner(self, *flags: str) -> Process:
        command = [str(BINARY), "run", "--http", "off", *flags]
        return self.stack.enter_context(Process(command, self.home / "runner.log", self.home, self.env))

    def redis_core_s(self) -> float:
        return self.store.process.core_s() if isinstance(self.store, Redis) else 0.0

    def sql(self, statement: str, *parameters: str) -> list[tuple[int]]:
        with closing(sqlite3.connect(self.store.folder / "hourhand.db", timeout=60, isolation_level=None)) as database:
            return database.execute(statement, parameters).fetchall()

    def pause_all(self) -> None:
        """Pauses the queues, after their jobs have been enqueued."""
        if isinstance(self.store, Redis):
            self.store.ask("SADD", PAUSED_KEY, *self.kinds)
        else:
            self.sql("UPDATE queues SET paused = 1")

    def resume_all(self) -> None:
        """Resumes and signals all queues at once. With one command for each, they would drain one after another."""
        if isinstance(self.store, Redis):
            self.store.ask("EVAL", RESUME_ALL, "1", PAUSED_KEY, *self.kinds)
        else:
            self.sql("UPDATE queues SET paused = 0")
            self.sql("INSERT INTO wakes (ns, lane, due_ms) SELECT ns, lane, 0 FROM lanes JOIN queues USING (queue)")
            # The runner reads new signals when the log is touched.
            os.utime(self.store.folder / "hourhand.db-wal")

    def total(self, counter: str, kinds: list[str]) -> int:
        """Sums a counter of these kinds' queues. Polling `hourhand stats` would slow down the store."""
        if isinstance(self.store, Redis):
            fields = [f"{kind}:{counter}" for kind in kinds]
            return int(self.store.ask("EVAL", SUM_OF_FIELDS, "1", TOTALS_KEY, *fields))

        placeholders = ",".join("?" * len(kinds))
        return self.sql(f"SELECT coalesce(sum({counter}), 0) FROM queues WHERE name IN ({placeholders})", *kinds)[0][0]

    def check_completed(self, jobs: int) -> None:
        expected = {"enqueued": jobs, "completed": jobs, "failed": 0}
        found = {counter: self.total(counter, self.kinds) for counter in expected}
        if found != expected:
            raise Failure(f"expected the counters {expected}, got {found}")
