#!/usr/bin/env python3
"""Migrates random stores of the last release, with kills in between. No job may change.

Each round uses a new Redis and a new embedded store. Old runners work on a random mix of jobs, and are killed. The test
then kills the migration until it ends, compares all jobs, and compares them again after a new runner has worked.
The seed fixes the jobs, the commands and the delays, but not how far a process gets before its kill.
A failed test keeps its directory, with the logs.
"""

import argparse
import fcntl
import json
import shutil
import signal
import sys
import tempfile
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from random import Random
from subprocess import TimeoutExpired
from typing import Any, BinaryIO

sys.path.insert(0, str(Path(__file__).resolve().parents[1] / "bench/peers"))

from live_upgrade import Json, expect_equal
from processes import Embedded, Failure, Process, Redis, Store, run, tail

RUNNER_KILLS = 4
JOBS_PER_KILL = 60
# Finished jobs that make the migration long enough for kills. The default retention keeps them all.
FILLER_JOBS = 4000
# Only `job show` prints steps and CPU times, and it needs one process for each job.
SHOWN_JOBS = 40
# Longer than all short delays, and than a killed runner counts as live, so that nothing changes between two snapshots.
QUIET_S = 11
PATIENCE_S = 60
FINISHED_STATES = {"completed", "dead", "cancelled"}
# Bytes that SQLite locks in the file `-shm`.
WRITE_LOCK_BYTE = 120
RECOVERY_LOCK_BYTE = 122

SAGA_MANIFEST = """
retry = { attempts = 20, base = "100ms", max = "200ms" }
allow.enqueue = ["errand"]
"""

DAY_MS = 86_400_000
CHILDREN = [{"payload": [{"nap_ms": 100, "value": 1}]}, {"payload": [{"fail": 1}]}]
# A job's metadata names its case.
CASES: dict[str, Json] = {
    "plain": {"payload": [{"log": "done", "value": "résultat"}]},
    "soon": {"delay": "500ms"},
    "delayed": {"delay": "1d"},
    "slow": {"payload": [{"nap_ms": 900}]},
    "retried": {"payload": [{"fail": 3}]},
    "exhausted": {"payload": [{"fail": 99}], "max_attempts": 2},
    "failed": {"payload": [{"fail_for_good": True}]},
    "snoozed": {"kind": "snooze", "payload": {"ms": 300, "times": 3}},
    "snoozed-long": {"kind": "snooze", "payload": {"ms": DAY_MS}},
    "ordered": {"payload": [{"nap_ms": 50, "fail": 1}]},
    "batched": {"payload": [{"nap_ms": 200}]},
    "free-when-started": {"id_until": "started", "payload": [{"fail": 1}]},
    "free-when-ended": {"id_until": "ended"},
    "expiring": {"expires_in": "1s", "payload": [{"fail": 2}]},
    "steps": {"kind": "saga", "payload": [{"step": "a"}, {"sleep": "b", "ms": 300}, {"step": "c", "fail": 1}]},
    "parked": {"kind": "saga", "payload": [{"step": "a", "value": 7}, {"wait": "never", "ms": DAY_MS}]},
    "parent": {"kind": "saga", "payload": [{"call": "children", "children": CHILDREN}]},
}
END_STATES = {"exhausted": "dead", "failed": "dead", "snoozed-long": "scheduled", "parked": "scheduled"}
# The end of other jobs makes these due.
WOKEN_CASES = {"parent", "batch-end"}
# Each command, with the cases to which it is applied.
COMMANDS = [
    (["job", "cancel"], ["delayed", "slow", "retried", "parked", "snoozed-long"]),
    (["job", "retry"], ["plain", "failed", "exhausted", "delayed"]),
    (["job", "reschedule", "--delay", "0s"], ["delayed"]),
    (["job", "reschedule", "--delay", "2d"], ["delayed", "soon", "retried"]),
]

Snapshot = dict[str, Json]


class Installation:
    """A store with its handlers. A version is `old` or `new`."""

    def __init__(self, binaries: dict[str, Path], store: Store, directory: Path) -> None:
        self.binaries = binaries
        self.store = store
        self.directory = directory
        self.environment = {
            "HOURHAND_STORE": store.url,
            "HOURHAND_HTTP": "off",
            # All rounds share the compiled handlers.
            "HOURHAND_CACHE_DIR": str(directory.parent / "cache"),
            "HOURHAND_STATE_DIR": str(directory / "state"),
        }

    def install_handlers(self) -> None:
        handlers = self.directory / "handlers"
        handlers.mkdir()
        for module in ("saga", "faults", "noop"):
            shutil.copy(self.binaries["old"].parent / f"guests/{module}.wasm", handlers)
        (handlers / "saga.toml").write_text(SAGA_MANIFEST)

    def command(self, version: str, *arguments: str) -> Json:
        return json.loads(run([str(self.binaries[version]), *arguments, "--json"], self.directory, self.environment))

    def start(self, version: str, *arguments: str) -> Process:
        log = self.directory / f"{version}-{arguments[0]}.log"
        return Process([str(self.binaries[version]), *arguments], log, self.directory, self.environment)

    def enqueue(self, jobs: list[Json]) -> None:
        (self.directory / "jobs.json").write_text(json.dumps(jobs))
        self.command("old", "enqueue", "--ndjson", "jobs.json")

    def list_jobs(self, version: str, *filters: str) -> Snapshot:
        page = self.command(version, "job", "list", "--limit", "100000", *filters)
        expect_equal("cursor of the list of jobs", page["cursor"], None)
        return {job["id"]: job for job in page["items"]}

    def details(self, version: str, job_ids: list[str]) -> Json:
        queues = self.command(version, "stats")["queues"]
        jobs = {job_id: self.command(version, "job", "show", job_id) for job_id in job_ids}
        for job in jobs.values():
            # The reasons must stay. Their advice isn't stored, and each version words it in its own way.
            job["waits_for"] = [wait["reason"] for wait in job["waits_for"]]

        return {
            "jobs": jobs,
            "queues": {queue["queue"]: queue for queue in queues},
            "batches": self.command(version, "batch", "list")["items"],
        }

    def check_doctor(self, expected_checks: list[str]) -> None:
        """Ignores the key `problems`, which rightly lists the killed runners and the dead letters."""
        findings = self.command("new", "doctor")["items"]
        expect_equal(f"the doctor's findings {findings}", [item["check"] for item in findings], expected_checks)


def random_jobs(random: Random, wave: int) -> list[Json]:
    batch = f"batch-{wave}"
    jobs: list[Json] = []
    for number, case in enumerate(random.choices(list(CASES), k=JOBS_PER_KILL)):
        job = {"kind": "errand", "id": f"{case}-{wave}-{number:03}", "payload": [], "meta": {"case": case}}
        job |= CASES[case]
        if case == "ordered":
            key = random.choice(["left", "right"])
            job |= {"ordering_key": key, "meta": {"case": case, "key": key}}
        if case == "batched":
            job["batch"] = batch
        if "id_until" in job:
            job["id"] = f"{case}-{number % 3}"
        jobs.append(job)

    first = {"kind": "errand", "payload": [], "batch": batch}
    last = {"kind": "errand", "after_batch": batch, "meta": {"case": "batch-end"}}
    return [first, *jobs, last]


def run_random_commands(installation: Installation, random: Random, jobs: list[Json]) -> None:
    for arguments, cases in random.choices(COMMANDS, k=8):
        job_ids = [job["id"] for job in jobs if case_of(job) in cases]
        if not job_ids:
            continue
        try:
            installation.command("old", *arguments, random.choice(job_ids))
        except Failure as failure:
            # The job's state doesn't allow this command.
            if "failed with code 4" not in str(failure):
                raise


def work_and_crash(installation: Installation, random: Random) -> None:
    installation.enqueue([{"kind": "noop", "payload": {"n": 1, "text": "filler"}}] * FILLER_JOBS)
    with installation.start("old", "run", "--until-idle", "--lease", "1s") as runner:
        expect_equal("exit code of the first runner", runner.child.wait(PATIENCE_S), 0)

    jobs: list[Json] = []
    for wave in range(RUNNER_KILLS):
        with installation.start("old", "run", "--lease", "1s") as runner:
            time.sleep(random.uniform(0.3, 0.9))
            run_random_commands(installation, random, jobs)
            new_jobs = random_jobs(random, wave)
            installation.enqueue(new_jobs)
            jobs += new_jobs
            time.sleep(random.uniform(0, 0.6))
            runner.check()

    # These jobs have never run when the migration starts.
    installation.enqueue(random_jobs(random, RUNNER_KILLS))
    run_random_commands(installation, random, jobs)
    time.sleep(QUIET_S)


def is_locked(file: BinaryIO, byte: int) -> bool:
    try:
        fcntl.lockf(file, fcntl.LOCK_SH | fcntl.LOCK_NB, 1, byte)
    except BlockingIOError:
        return True
    return False


def is_migrating(store: Store) -> bool:
    if isinstance(store, Redis):
        sequence = store.ask("EVAL", "return redis.call('GET', redis.call('KEYS', '*:seq')[1])", "0")
        return str(sequence).startswith("migrating:")

    # The embedded store migrates in one transaction.
    with suppress(FileNotFoundError), (store.folder / "hourhand.db-shm").open("rb") as locks:
        return is_locked(locks, WRITE_LOCK_BYTE) and not is_locked(locks, RECOVERY_LOCK_BYTE)
    return False


def migrate_with_kills(installation: Installation, random: Random) -> int:
    """Allows each try more time, until one ends. Returns the number of kills that left the migration unfinished."""
    arguments = ["store", "migrate"] if isinstance(installation.store, Redis) else ["queue", "list"]
    midway_kills = 0
    max_delay_s = 0.01

    while max_delay_s < PATIENCE_S:
        with installation.start("new", *arguments) as migration:
            with suppress(TimeoutExpired):
                if migration.child.wait(random.uniform(max_delay_s / 2, max_delay_s)) != 0:
                    raise Failure(f"the migration failed:\n{tail(migration.log)}")
                return midway_kills

            # A stopped process keeps its locks.
            migration.child.send_signal(signal.SIGSTOP)
            if is_migrating(installation.store):
                midway_kills += 1
        max_delay_s *= 1.2
    raise Failure("the migration didn't end")


def differences(path: str, before: Any, after: Any) -> Iterator[str]:
    """The new version may add keys."""
    if isinstance(before, dict) and isinstance(after, dict):
        for key, value in before.items():
            yield from differences(f"{path}.{key}", value, after.get(key, "<missing>"))
    elif isinstance(before, list) and isinstance(after, list) and len(before) == len(after):
        for index, value in enumerate(before):
            yield from differences(f"{path}[{index}]", value, after[index])
    elif before != after:
        yield f"{path}: {before!r} became {after!r}"


def expect_unchanged(subject: str, before: Json, after: Json) -> None:
    found = list(differences("", before, after))
    if found:
        raise Failure("\n".join([f"{subject}: {len(found)} differences", *found[:20]]))


def case_of(job: Json) -> str:
    return job.get("meta", {}).get("case", "")


def is_at_rest(job: Json) -> bool:
    """Whether a runner must leave the job alone during the test."""
    if job["state"] in FINISHED_STATES:
        return True
    is_due_soon = datetime.fromisoformat(job["due_at"]) < datetime.now(UTC) + timedelta(minutes=10)
    return job["state"] == "scheduled" and not is_due_soon and case_of(job) not in WOKEN_CASES


def allowed_end_states(before: Json, after: Json) -> set[str]:
    events = [entry["event"] for entry in before["history"]]
    if case_of(before) == "expiring" and "started" not in events and before["state"] != "running":
        return {"cancelled"}

    states = {END_STATES.get(case_of(before), "completed")}
    if "cancelling" in events:
        states.add("cancelled")
    # The job has lost too many runners.
    if after["may_have_worked"]:
        states.add("dead")
    return states


def run_new_runner(installation: Installation) -> None:
    def pending_ids() -> list[str]:
        jobs = installation.list_jobs("new", "--state", "scheduled,ready,running,blocked")
        return [job_id for job_id, job in jobs.items() if not is_at_rest(job)]

    give_up = time.monotonic() + PATIENCE_S
    with installation.start("new", "run") as runner:
        # A list isn't atomic, so it can miss a job that changes its state.
        while pending := pending_ids() or pending_ids():
            runner.check()
            if time.monotonic() > give_up:
                raise Failure(f"jobs didn't end: {pending}")
            time.sleep(0.5)
        runner.end()


def check_after_runner(before: Snapshot, after: Snapshot) -> None:
    resting = {job_id: job for job_id, job in before.items() if is_at_rest(job)}
    expect_unchanged("finished jobs and jobs that aren't due", resting, after)

    for job_id in before.keys() - resting.keys():
        # The internal events of a call leave no record. The end of their workflow proves their delivery.
        if "@call@" in job_id or "@result-" in job_id:
            continue
        if job_id not in after:
            raise Failure(f"job {job_id} is missing")
        if after[job_id]["state"] not in allowed_end_states(before[job_id], after[job_id]):
            raise Failure(f"a job has the wrong end: {before[job_id]} became {after[job_id]}")

    # The ids of ordered jobs sort in the order of their enqueues.
    for key in ("left", "right"):
        ends = [job["finished_at"] for _, job in sorted(after.items()) if job["meta"].get("key") == key]
        expect_equal(f"ends of the jobs with the ordering key {key}", ends, sorted(ends))


def check_upgrade(installation: Installation, seed: str) -> int:
    """Returns the number of kills that left the migration unfinished."""
    random = Random(seed)
    installation.install_handlers()
    work_and_crash(installation, random)

    before = installation.list_jobs("old")
    mixed_ids = sorted(job_id for job_id, job in before.items() if case_of(job))
    shown_ids = random.sample(mixed_ids, SHOWN_JOBS)
    details = installation.details("old", shown_ids)

    midway_kills = migrate_with_kills(installation, random)
    migrated = installation.list_jobs("new")
    expect_unchanged("jobs after the migration", before, migrated)
    expect_equal("the jobs are listed in the same order", list(migrated) == list(before), True)
    expect_unchanged("details after the migration", details, installation.details("new", shown_ids))
    # Jobs are due, and no runner is live.
    installation.check_doctor(["unserved"])

    run_new_runner(installation)
    check_after_runner(before, installation.list_jobs("new"))
    installation.check_doctor([])

    states = Counter(job["state"] for job in before.values())
    print(f"{installation.directory.name}: {dict(states)}, {midway_kills} kills midway", flush=True)
    return midway_kills


def run_rounds(binaries: dict[str, Path], directory: Path, seed: int, rounds: int) -> None:
    midway_kills = {"redis": 0, "embedded": 0}
    for number in range(rounds):
        home = directory / f"redis-{number}"
        with Redis(home / "store", {"auto-aof-rewrite-percentage": "100"}) as redis:
            midway_kills["redis"] += check_upgrade(Installation(binaries, redis, home), f"{seed} {home.name}")

        home = directory / f"embedded-{number}"
        embedded = Embedded(home / "store")
        midway_kills["embedded"] += check_upgrade(Installation(binaries, embedded, home), f"{seed} {home.name}")

    for store, kills in midway_kills.items():
        if kills == 0:
            raise Failure(f"no kill hit the migration of the {store} store midway")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("old_binary", type=Path, help="with the directory `guests` of its release beside it")
    parser.add_argument("new_binary", type=Path)
    parser.add_argument("--seed", type=int, default=Random().randrange(1_000_000))
    parser.add_argument("--rounds", type=int, default=2)
    arguments = parser.parse_args()
    binaries = {"old": arguments.old_binary.resolve(), "new": arguments.new_binary.resolve()}
    directory = Path(tempfile.mkdtemp(prefix="hourhand-random-upgrade-"))
    print(f"seed {arguments.seed}", flush=True)

    try:
        run_rounds(binaries, directory, arguments.seed, arguments.rounds)
    except Failure as failure:
        sys.exit(f"error: {failure}\nThe logs are in {directory}")

    shutil.rmtree(directory)
    print("passed: the migration changed no job")


if __name__ == "__main__":
    main()
