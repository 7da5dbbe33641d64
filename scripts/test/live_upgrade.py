#!/usr/bin/env python3
"""Upgrades three runners on Redis under load, as docs/operate/upgrade.md describes. Each job must write once.

All old runners stop before the first new one starts. Every job and step inserts a row into a table of PostgreSQL that
has no unique key, and the row names the version of its runner. The handlers, the tables and the receiver stay those of
the old release. The test prints for how long no job started, and for how long no enqueue succeeded.
A failed test keeps its directory, with the logs.
"""

import argparse
import base64
import json
import os
import shutil
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Callable, Collection, Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, contextmanager, suppress
from datetime import datetime
from http.client import HTTPConnection, HTTPException
from itertools import pairwise
from pathlib import Path
from threading import Event, Lock
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "bench/peers"))

from postgres import Postgres
from processes import Failure, Process, Redis, free_port, run

ROOT = Path(__file__).resolve().parents[2]
RELEASE = "5c2e8c03"
FIXTURES = ROOT / "tests/released" / RELEASE
RUNNERS = ["a", "b", "c"]
# The column `job` of a write begins with its sort of work.
SORTS = ["cli", "api", "outbox", "rescheduled", "ordered", "webhook", "autocommit", "run", "child"]
LOAD_KINDS = ["credit", "autocommit", "saga", "app.label", "app.repeat"]
PROBE_JOB = {"kind": "noop", "delay": "30d"}
PROBE_PAUSE_S = 0.1
ROUND_PAUSE_S = 0.3
WAKE_AFTER_ROUNDS = 6
# Only ends a test that hangs.
PATIENCE_S = 300

SETTINGS = """
[ceiling]
env = ["HOURHAND_WEBHOOK_URL"]

[secrets]
webhook = { env = "HOURHAND_WEBHOOK_SECRET" }

[databases.shop]
url = { env = "SHOP_URL" }
outbox = { kinds = ["credit", "saga"] }
"""

# The sleep keeps transactions open while a runner stops.
SQL_HANDLER = "insert into writes (job, step) select :hourhand.job_id, 'sql' from pg_sleep(0.1);"
WEBHOOK_MANIFEST = """
kinds = ["app.*"]
webhook = { url = { env = "HOURHAND_WEBHOOK_URL" }, secret = "webhook", require_outcome = true, parallel = 64 }
"""
HANDLER_FILES = {
    "app.toml": WEBHOOK_MANIFEST,
    "credit.sql": SQL_HANDLER,
    "credit.toml": 'allow.sql.shop = "write"',
    # No receipt hides a second attempt of this kind.
    "autocommit.sql": SQL_HANDLER,
    "autocommit.toml": 'allow.sql.shop = "autocommit"',
    "saga.toml": 'allow = { sql.shop = "write", enqueue = ["app.label"] }',
}

TABLES = """
create table writes (seq serial, job text, step text, version text default current_setting('application_name'));
create table drains (version text default current_setting('application_name'));
create function record_drain() returns trigger language plpgsql
    as 'begin insert into drains default values; return null; end';
create trigger record_drain after update of state on hourhand_outbox for each row execute function record_drain();
"""

Json = dict[str, Any]


class Fleet:
    """The servers, the receivers and the runners. A version is `old` or `new`."""

    def __init__(self, binaries: dict[str, Path], directory: Path, stack: ExitStack) -> None:
        self.binaries = binaries
        self.directory = directory
        self.stack = stack
        # By default, Redis waits five seconds for more replicas before it sends a backup.
        redis_settings = {"auto-aof-rewrite-percentage": "100", "repl-diskless-sync-delay": "0"}
        self.redis = stack.enter_context(Redis(directory / "redis", redis_settings))
        self.shop = stack.enter_context(Postgres())
        self.secret = "whsec_" + base64.b64encode(os.urandom(32)).decode()
        self.receiver_ports = {version: free_port() for version in binaries}
        self.api_ports: dict[str, int] = {}
        self.runners: dict[str, Process] = {}
        # The installed version, for runners and commands. It doesn't change while a command runs.
        self.version = "old"
        self.version_lock = Lock()
        self.step_durations_s: dict[str, float] = {}

    def install(self) -> None:
        self.shop.renew((FIXTURES / "tables/postgres.sql").read_text(), TABLES)
        (self.directory / "hourhand.toml").write_text(SETTINGS)

        handlers = self.directory / "handlers"
        handlers.mkdir()
        shutil.copy(self.binaries["old"].parent / "guests/saga.wasm", handlers)
        shutil.copy(self.binaries["old"].parent / "guests/noop.wasm", handlers)
        for name, text in HANDLER_FILES.items():
            (handlers / name).write_text(text)

    def environment(self, version: str, machine: str) -> dict[str, str]:
        return {
            "HOURHAND_STORE": self.redis.url,
            "HOURHAND_CACHE_DIR": str(self.directory / machine / "cache"),
            "HOURHAND_STATE_DIR": str(self.directory / machine / "state"),
            "HOURHAND_WEBHOOK_URL": f"http://127.0.0.1:{self.receiver_ports[version]}",
            "HOURHAND_WEBHOOK_SECRET": self.secret,
            "SHOP_URL": f"{self.shop.url}?application_name={version}",
        }

    def start_receivers(self) -> None:
        """Each version of the runners posts to its own process, so that the rows of webhooks name that version."""
        package = self.directory / "package.zip"
        run(["git", "archive", "--output", str(package), f"{RELEASE}:sdk/python"], ROOT)
        tools = run(["scripts/build/languages.sh", "--tools", "pip"], ROOT).strip()
        serve = [f"{tools}/bin/python", "-B", "-m", "hourhand.receiver", "live_upgrade_receiver:receiver"]

        for version, port in self.receiver_ports.items():
            command = [*serve, "--listen", f"127.0.0.1:{port}"]
            env = self.environment(version, "application") | {"PYTHONPATH": str(package), "RUNNER_VERSION": version}
            log = self.directory / f"receiver-{version}.log"
            receiver = self.stack.enter_context(Process(command, log, ROOT / "scripts/test", env))
            receiver.wait_for(f"127.0.0.1:{port}", PATIENCE_S)

    def start_runners(self) -> None:
        for name in RUNNERS:
            self.start_runner(name)

        expected = {f"{name}-{self.version}" for name in RUNNERS}
        self.wait_until(f"the {self.version} runners are live", lambda: expected - self.live_runners())

    def start_runner(self, name: str) -> None:
        version = self.version
        port = free_port()
        # A lease that expires on a busy machine would rightly repeat a job without a receipt.
        flags = ["--name", f"{name}-{version}", "--http", f"127.0.0.1:{port}", "--lease", "1m"]
        retention = ["--completed-count", "none", "--completed-bytes", "none"]
        command = [str(self.binaries[version]), "run", *flags, *retention]
        log = self.directory / f"runner-{name}-{version}.log"
        runner = Process(command, log, self.directory, self.environment(version, name))
        self.runners[name] = self.stack.enter_context(runner)
        self.api_ports[name] = port

    def stop_runners(self) -> None:
        for runner in self.runners.values():
            runner.child.terminate()

        for name in RUNNERS:
            runner = self.runners.pop(name)
            expect_equal(f"exit code of runner {name}", runner.child.wait(PATIENCE_S), 0)
            del self.api_ports[name]

    def back_up(self) -> None:
        run(["redis-cli", "-u", self.redis.url, "--rdb", "backup.rdb"], self.directory)

    def install_new_version(self) -> None:
        with self.version_lock:
            self.version = "new"
            with self.timed("store migrate"):
                self.run_installed("store", "migrate")

    @contextmanager
    def timed(self, step: str) -> Generator[None, None, None]:
        start = time.monotonic()
        yield
        self.step_durations_s[step] = time.monotonic() - start

    def live_runners(self) -> set[str]:
        return {runner["runner"] for runner in self.command("runner", "list")["items"] if runner["live"]}

    def command(self, *arguments: str) -> Json:
        with self.version_lock:
            return self.run_installed(*arguments)

    def run_installed(self, *arguments: str) -> Json:
        """Doesn't wait for the migration, so the command fails during it."""
        version = self.version
        command = [str(self.binaries[version]), *arguments, "--json"]
        return json.loads(run(command, self.directory, self.environment(version, "operator")))

    def load_jobs(self, *filters: str) -> list[Json]:
        """The jobs of the load, without the backlog and the probes."""
        pages = [self.command("job", "list", "--kind", kind, "--limit", "100000", *filters) for kind in LOAD_KINDS]
        return [job for page in pages for job in page["items"]]

    def job_ids(self, states: str) -> list[str]:
        return [job["id"] for job in self.load_jobs("--state", states)]

    def rows(self, query: str) -> list[str]:
        return self.shop.ask(query).splitlines()

    def wait_until(self, goal: str, list_pending: Callable[[], Collection[str]]) -> None:
        """Waits until nothing is pending."""
        print(f"waiting until {goal}", flush=True)
        give_up = time.monotonic() + PATIENCE_S
        while pending := list_pending():
            for runner in self.runners.values():
                runner.check()
            if time.monotonic() > give_up:
                raise Failure(f"gave up waiting until {goal}; pending: {sorted(pending)}")
            time.sleep(0.5)


class Load:
    """Enqueues jobs in numbered rounds, and lists the rows that they must write, as `JOB|STEP`."""

    def __init__(self, fleet: Fleet) -> None:
        self.fleet = fleet
        self.token = fleet.command("token", "add", "load", "--role", "enqueue")["token"]
        self.rounds = 0
        self.parked_rounds: set[int] = set()
        self.expected_writes: list[str] = []

    @contextmanager
    def running(self) -> Generator[None, None, None]:
        stop = Event()
        with ThreadPoolExecutor() as threads:
            self.sender = threads.submit(self.send_rounds, stop)
            try:
                yield
            finally:
                stop.set()
        self.sender.result()

    def send_rounds(self, stop: Event) -> None:
        while not stop.wait(ROUND_PAUSE_S):
            self.enqueue_jobs(self.rounds)
            self.park(self.rounds)

            # Every third round stays parked until the upgrade is over.
            earlier = self.rounds - WAKE_AFTER_ROUNDS
            if earlier >= 0 and earlier % 3 != 0:
                self.wake(earlier)
            self.rounds += 1

    def enqueue_jobs(self, number: int) -> None:
        self.send_by_cli(
            self.sql_job(f"cli-{number}"),
            self.sql_job(f"autocommit-{number}", kind="autocommit"),
            self.sql_job(f"ordered-{number}", ordering_key="account"),
            self.webhook("app.label", f"webhook-{number}"),
            self.webhook("app.repeat", f"repeat-{number}"),
        )
        self.send_by_api(self.sql_job(f"api-{number}"))
        self.send_by_outbox(
            ("enqueue", self.sql_job(f"outbox-{number}")),
            ("enqueue", {"kind": "credit", "id": f"withdrawn-{number}"}),
            ("cancel", {"id": f"withdrawn-{number}"}),
        )

    def park(self, number: int) -> None:
        """Enqueues a run and two jobs that wait for `wake`."""
        run_id = f"run-{number}"
        children = [self.webhook("app.label", f"child-{number}-{index}") for index in range(2)]
        steps = [
            self.step(run_id, "parked"),
            {"wait": "wake"},
            self.step(run_id, "woken"),
            {"wait": "early"},
            {"call": "children", "children": children},
            self.step(run_id, "ended"),
        ]
        self.send_by_api({"kind": "saga", "id": run_id, "payload": steps})
        # The old version may store this event, and the new one read it.
        self.send_by_api(event(number, "early"))

        self.send_by_outbox(
            ("enqueue", self.sql_job(f"rescheduled-{number}", delay="1d")),
            ("enqueue", {"kind": "credit", "id": f"cancelled-{number}", "delay": "1d"}),
        )
        self.parked_rounds.add(number)

    def wake(self, number: int) -> None:
        self.send_by_outbox(
            ("enqueue", event(number, "wake")),
            ("reschedule", {"id": f"rescheduled-{number}", "delay": "0s"}),
            ("cancel", {"id": f"cancelled-{number}"}),
        )
        self.parked_rounds.remove(number)

    def sql_job(self, job_id: str, **settings: str) -> Json:
        self.expected_writes.append(f"{job_id}|sql")
        return {"kind": "credit", "id": job_id, **settings}

    def webhook(self, kind: str, name: str) -> Json:
        self.expected_writes.append(f"{name}|webhook")
        return {"kind": kind, "payload": name}

    def step(self, run_id: str, name: str) -> Json:
        self.expected_writes.append(f"{run_id}|{name}")
        return {"step": name, "sql": f"insert into writes (job, step) values ('{run_id}', '{name}')"}

    def send_by_cli(self, *jobs: Json) -> None:
        (self.fleet.directory / "jobs.json").write_text(json.dumps(jobs))
        self.fleet.command("enqueue", "--ndjson", "jobs.json")

    def send_by_api(self, job: Json) -> None:
        """Repeats the request until a runner accepts it, because no runner is up during the upgrade."""
        give_up = time.monotonic() + PATIENCE_S
        while not self.try_api(job):
            if time.monotonic() > give_up:
                raise Failure(f"no runner accepted {job}")
            time.sleep(ROUND_PAUSE_S)

    def try_api(self, job: Json) -> bool:
        return any(self.is_accepted(job, port) for port in list(self.fleet.api_ports.values()))

    def is_accepted(self, job: Json, port: int) -> bool:
        headers = {"Authorization": f"Bearer {self.token}", "Content-Type": "application/json"}
        # The runner may be stopping.
        with suppress(OSError, HTTPException), closing(HTTPConnection("127.0.0.1", port, PATIENCE_S)) as api:
            api.request("POST", "/v1/jobs", json.dumps(job), headers)
            return api.getresponse().status in (200, 201)
        return False

    def send_by_outbox(self, *rows: tuple[str, Json]) -> None:
        values = ", ".join(f"('{action}', '{json.dumps(job)}')" for action, job in rows)
        self.fleet.shop.ask(f"insert into hourhand_outbox (action, job) values {values}")


class Probes:
    """Enqueues in each way from its own thread, so that one way's outage doesn't delay the others."""

    def __init__(self, fleet: Fleet, load: Load) -> None:
        self.fleet = fleet
        self.load = load
        self.senders = {"the CLI": self.try_cli, "the API": self.try_api, "the outbox table": self.try_outbox}
        self.success_times: dict[str, list[float]] = {way: [] for way in self.senders}

    @contextmanager
    def running(self) -> Generator[None, None, None]:
        stop = Event()
        with ThreadPoolExecutor() as threads:
            probes = [threads.submit(self.repeat, way, stop) for way in self.senders]
            try:
                self.wait_for_successes()
                yield
                self.wait_for_successes()
            finally:
                stop.set()
                for probe in probes:
                    probe.result()

    def repeat(self, way: str, stop: Event) -> None:
        while not stop.wait(PROBE_PAUSE_S):
            if self.senders[way]():
                self.success_times[way].append(time.monotonic())

    def wait_for_successes(self) -> None:
        start = time.monotonic()

        def ways_without_success() -> list[str]:
            return [way for way, times in self.success_times.items() if not times or times[-1] < start]

        self.fleet.wait_until("each way to enqueue works", ways_without_success)

    def try_cli(self) -> bool:
        try:
            self.fleet.run_installed("enqueue", PROBE_JOB["kind"], "--delay", PROBE_JOB["delay"])
        except Failure:
            return False
        return True

    def try_api(self) -> bool:
        return self.load.try_api(PROBE_JOB)

    def try_outbox(self) -> bool:
        """These jobs are due at once, so the runners have work until they stop, and as soon as they start."""
        number = len(self.success_times["the outbox table"])
        self.load.send_by_outbox(("enqueue", self.load.sql_job(f"probe-{number}")))
        return True


class Backlog:
    """Waiting and finished jobs that the old version stores before the load starts."""

    def __init__(self, fleet: Fleet, waiting: int, finished: int) -> None:
        self.fleet = fleet
        self.waiting = waiting
        self.finished = finished

    def write(self) -> None:
        print(f"writing a backlog of {self.waiting} waiting and {self.finished} finished jobs", flush=True)
        self.enqueue(self.finished, {"kind": "noop", "queue": "backlog"})
        self.enqueue(self.waiting, {"kind": "noop", "queue": "backlog", "delay": "30d"})
        self.fleet.wait_until("the due jobs of the backlog have finished", self.unfinished_states)

    def enqueue(self, count: int, job: Json) -> None:
        with (self.fleet.directory / "backlog.ndjson").open("w") as file:
            for number in range(count):
                print(json.dumps(job | {"payload": {"n": number, "text": "backlog"}}), file=file)
        self.fleet.command("enqueue", "--ndjson", "backlog.ndjson")

    def unfinished_states(self) -> list[str]:
        counts = self.fleet.command("queue", "show", "backlog")
        return [state for state in ("ready", "running") if counts[state]]

    def check(self) -> None:
        counts = self.fleet.command("queue", "show", "backlog")
        expect_equal("waiting jobs of the backlog", counts["scheduled"], self.waiting)
        expect_equal("finished jobs of the backlog", counts["completed"], self.finished)


def event(number: int, name: str) -> Json:
    return {"kind": "saga", "to": f"run-{number}", "event": name}


def expect_equal(subject: str, actual: object, expected: object) -> None:
    if actual != expected:
        raise Failure(f"{subject}: expected {expected}, got {actual}")


def wait_for_work(fleet: Fleet, load: Load) -> None:
    """Waits until the runners of the installed version have done each sort of work."""
    work_query = f"select distinct split_part(job, '-', 1) from writes where version = '{fleet.version}'"

    def missing_work() -> set[str]:
        # Raises the error that has stopped the load.
        if load.sender.done():
            load.sender.result()
        return set(SORTS).difference(fleet.rows(work_query))

    fleet.wait_until(f"{fleet.version} runners have done each sort of work", missing_work)


def upgrade(fleet: Fleet) -> None:
    with fleet.timed("stopping the runners"):
        fleet.stop_runners()
    with fleet.timed("the backup"):
        fleet.back_up()

    fleet.install_new_version()
    fleet.start_runners()


def finish_jobs(fleet: Fleet, load: Load) -> None:
    for number in sorted(load.parked_rounds):
        load.wake(number)

    fleet.wait_until("the outbox is drained", lambda: fleet.rows("select seq from hourhand_outbox where state = 0"))
    expected = set(load.expected_writes)
    fleet.wait_until("all jobs have written", lambda: expected.difference(fleet.rows("select job, step from writes")))
    fleet.wait_until("all jobs have ended", lambda: fleet.job_ids("scheduled,ready,running,blocked"))


def check_results(fleet: Fleet, load: Load) -> None:
    writes = Counter(fleet.rows("select job, step from writes"))
    expected = Counter(load.expected_writes)
    expect_equal("surplus writes", list(writes - expected), [])

    ordered = fleet.rows("select job from writes where job like 'ordered-%' order by seq")
    expect_equal("jobs of the ordering key", ordered, [f"ordered-{number}" for number in range(load.rounds)])
    # This run stays parked until the upgrade is over.
    first_run = fleet.rows("select step, version from writes where job = 'run-0' order by seq")
    expect_equal("steps of the first run", first_run, ["parked|old", "woken|new", "ended|new"])
    expect_equal("dead letters", fleet.job_ids("dead"), [])
    expect_equal("refused outbox rows", fleet.rows("select job, error from hourhand_outbox where state <> 1"), [])
    expect_equal("versions that drained the outbox", set(fleet.rows("select version from drains")), {"old", "new"})
    expect_equal("the doctor's problems", fleet.command("doctor", "--smoke")["problems"], [])


def time_without_starts_s(fleet: Fleet) -> float:
    """From the last start of a job on an old runner to the first on a new one, by the jobs' histories."""
    starts: dict[str, list[datetime]] = {"old": [], "new": []}
    for job in fleet.load_jobs():
        for entry in job["history"]:
            if entry["event"] == "started":
                version = entry["runner"].rpartition("-")[2]
                starts[version].append(datetime.fromisoformat(entry["at"]))

    return (min(starts["new"]) - max(starts["old"])).total_seconds()


def print_durations(fleet: Fleet, probes: Probes) -> None:
    for step, duration_s in fleet.step_durations_s.items():
        print(f"{step} took {duration_s:.2f} s")

    print(f"no job started for {time_without_starts_s(fleet):.2f} s")
    for way, times in probes.success_times.items():
        longest_gap_s = max(later - earlier for earlier, later in pairwise(times))
        print(f"no enqueue through {way} succeeded for {longest_gap_s:.2f} s")
    print(f"The gaps of jobs and the API include the backup. Each probe pauses {PROBE_PAUSE_S} s between enqueues.")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old_binary", type=Path, help="with the directory `guests` of its release beside it")
    parser.add_argument("new_binary", type=Path)
    parser.add_argument("--backlog", type=int, default=1_000_000, help="waiting jobs; a tenth as many have finished")
    arguments = parser.parse_args()
    binaries = {"old": arguments.old_binary.resolve(), "new": arguments.new_binary.resolve()}
    directory = Path(tempfile.mkdtemp(prefix="hourhand-live-upgrade-"))

    try:
        with ExitStack() as stack:
            fleet = Fleet(binaries, directory, stack)
            fleet.install()
            fleet.start_receivers()
            fleet.start_runners()

            backlog = Backlog(fleet, waiting=arguments.backlog, finished=arguments.backlog // 10)
            backlog.write()
            backlog.check()

            load = Load(fleet)
            probes = Probes(fleet, load)
            with load.running():
                wait_for_work(fleet, load)
                with probes.running():
                    upgrade(fleet)
                    wait_for_work(fleet, load)
                fleet.command("doctor", "--smoke")

            finish_jobs(fleet, load)
            check_results(fleet, load)
            backlog.check()
            print_durations(fleet, probes)
    except Failure as failure:
        sys.exit(f"error: {failure}\nThe logs are in {directory}")

    shutil.rmtree(directory)
    print(f"passed: each of {len(load.expected_writes)} jobs and steps wrote once")


if __name__ == "__main__":
    main()
