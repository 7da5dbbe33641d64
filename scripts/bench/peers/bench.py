#!/usr/bin/env python3
"""Measures Hourhand beside other queues, in turns in one run: see "Other queues" in docs/dev/performance.md.

Every measurement has a Redis server of its own. Writes a table to stdout, and everything that was seen to
target/peers/results.json. What fails is told and left out; then the exit code is 1."""

import argparse
import fcntl
import json
import os
import platform
import signal
import sys
import time
from collections.abc import Callable
from functools import partial
from pathlib import Path

import nginx
import posts
import queues
import receivers
import redis8
import steps
import updates
import whole
from postgres import Postgres
from posts import Post
from processes import REDIS_SETTINGS, Failure, Redis, run
from queues import GUESTS
from report import BUILDS, Measurement, percentile, summary, table

FULL = {"rounds": 3, "posts": 30_000, "python": 2_000, "updates": 8_000, "connections": 10, "jobs": 60_000, "single": 5_000,
        "late": 1_000, "spread_ms": 10_000, "far": 250_000, "step_runs": 1_600, "events": 400, "javascript": 10_000,
        "javascript_whole": 8_000, "python_whole": 1_000}
QUICK = {"rounds": 1, "posts": 1_000, "python": 200, "updates": 1_000, "connections": 10, "jobs": 10_000, "single": 500,
         "late": 100, "spread_ms": 1_000, "far": 10_000, "step_runs": 40, "events": 20, "javascript": 1_000,
         "javascript_whole": 500, "python_whole": 200}
# The parts that POST from Rust.
SCHEMES = ["https", "http"]
# The parts with whole jobs, and the peers of each.
WHOLE = {"rust_whole": ["bullmq", "apalis-redis"], "rust_sqlx": ["apalis-redis"], "rust_receiver": ["apalis-redis"],
         "javascript_whole": ["bullmq"], "javascript_receiver": ["bullmq"], "python_whole": ["celery"], "python_receiver": ["celery"]}
# All parts beside one peer have the same size, so that they can share its run.
WHOLE_SIZES = {"bullmq": "javascript_whole", "apalis-redis": "javascript_whole", "celery": "python_whole"}
# The parts that POST with a handler of the directory handlers, and the peer of each.
LANGUAGES = {"javascript": "bullmq", "python": "celery", "requests": "celery"}
NO_OP = ["runs", "singles", "lateness", "memory"]
UPDATING = ["autocommit", "transaction", "receipt", "module"]
PARTS = [*WHOLE, *SCHEMES, *LANGUAGES, *UPDATING, "steps", *NO_OP, *redis8.DELAYS_MS]


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    names = [peer.name for peer in queues.PEERS]
    parser.add_argument("peers", nargs="*", metavar="PEER", help=f"of {', '.join(names)} [default: all]")
    parser.add_argument("--rounds", type=number, help=f"how often each is measured [default: {FULL['rounds']}]")
    parser.add_argument("--jobs", type=number,
                        help=f"no-op jobs of a run; slower peers get a part of them, and Redis 8 twice as many [default: {FULL['jobs']}]")
    parser.add_argument("--posts", type=number, help=f"jobs of a run that POST from Rust [default: {FULL['posts']}]")
    parser.add_argument("--javascript", type=number, help=f"jobs of a run that POST from TypeScript [default: {FULL['javascript']}]")
    parser.add_argument("--python", type=number, help=f"jobs of a run that POST from Python [default: {FULL['python']}]")
    parser.add_argument("--javascript-whole", type=number, help=f"whole jobs of a run beside BullMQ or apalis, also in Rust [default: {FULL['javascript_whole']}]")
    parser.add_argument("--python-whole", type=number, help=f"whole jobs of a run beside Celery [default: {FULL['python_whole']}]")
    parser.add_argument("--updates", type=number,
                        help=f"jobs of a run that update a row; DBOS gets a part of them [default: {FULL['updates']}]")
    parser.add_argument("--connections", type=number,
                        help=f"to PostgreSQL, for all workers of a queue together; even [default: {FULL['connections']}]")
    parser.add_argument("--binary", type=Path, default=os.environ.get("HOURHAND_BIN", queues.ROOT / "target/release/hourhand"),
                        help="the build to measure [default: HOURHAND_BIN, else target/release/hourhand]")
    parser.add_argument("--build", choices=BUILDS, default="package",
                        help="the build whose minimums apply: that of cargo install, or of make package [default: package]")
    parser.add_argument("--part", action="append", choices=PARTS, help="measure this part alone; may be repeated [default: all]")
    parser.add_argument("--quick", action="store_true", help="small sizes, to see that everything works: no figures to quote")
    parser.add_argument("--out", type=Path, default=queues.HOME / "results.json", help="where everything goes that was seen")
    given = parser.parse_args()
    unknown = sorted(set(given.peers) - set(names))
    if unknown:
        parser.error(f"expected peers of {', '.join(names)}, got {', '.join(unknown)}")
    given.sizes = dict(QUICK if given.quick else FULL)
    chosen = ("rounds", "jobs", "posts", "javascript", "python", *WHOLE_SIZES.values(), "updates", "connections")
    given.sizes.update({name: value for name in chosen if (value := getattr(given, name))})
    if given.sizes["connections"] % 2:
        parser.error(f"expected an even number of connections, which two workers can share, got {given.connections}")
    given.part = given.part or PARTS
    wanted = [peer for peer in queues.PEERS if not given.peers or peer.name in given.peers]
    given.beside = {part: [peer.name for peer in wanted if takes_part(peer, part)] for part in given.part}
    given.peers = [peer for peer in wanted if any(peer.name in beside for beside in given.beside.values())]
    return given


def takes_part(peer: queues.Peer, part: str) -> bool:
    if isinstance(peer, queues.ChasquiMq):
        return part in redis8.DELAYS_MS
    if part in UPDATING:
        # DBOS always writes a receipt.
        return bool(peer.updating) and (part in ("receipt", "module") or not isinstance(peer, queues.Dbos))
    if part == "steps":
        return isinstance(peer, queues.Dbos)
    if part in WHOLE:
        return peer.name in WHOLE[part]
    if part in LANGUAGES:
        return peer.name == LANGUAGES[part]
    return bool(peer.workers) if part in NO_OP else part in SCHEMES and peer.name == "bee-queue"


def number(text: str) -> int:
    value = int(text)
    if value < 1:
        raise argparse.ArgumentTypeError(f"expected a number from 1 on, got {text}")
    return value


class Bench:
    """The measurements, as far as they have come."""

    def __init__(self, sizes: dict, parts: dict[str, list[str]]):
        self.sizes = sizes
        # The parts to measure, and the peers of each.
        self.parts = parts
        self.measured: list[Measurement] = []
        self.failed: dict[str, str] = {}

    def failure(self, queue: str, what: str, why: object) -> None:
        """A queue that has failed is not asked again: it might take its whole patience each time."""
        self.failed[queue] = f"{what}: {why}"
        print(f"{queue}: {self.failed[queue]}", flush=True)

    def peers_of(self, part: str, peers: list[queues.Peer]) -> list[queues.Peer]:
        return [peer for peer in peers if peer.name in self.parts.get(part, [])]

    def turn(self, queue, part: str, turn: int, measure: Callable[..., dict]) -> dict:
        """One part of one queue, on a server of its own. Returns its figures."""
        if part not in self.parts or queue.name in self.failed:
            return {}
        server = redis8.SERVER if part in redis8.DELAYS_MS else "redis-server"
        try:
            with Redis(queues.HOME / "redis", server=server) as redis:
                seen = measure(queue, redis)
        except Failure as why:
            self.failure(queue.name, part, why)
            return {}
        self.record(queue, part, turn, seen)
        return seen

    def record(self, queue, part: str, turn: int, seen: dict) -> None:
        prefix = f"{part}_" if part not in NO_OP else ""
        seen = {prefix + figure: value for figure, value in seen.items() if value is not None}
        self.measured += [Measurement(figure, queue.name, turn, value) for figure, value in seen.items()]
        told = ", ".join(f"{figure} {value:,.2f}" for figure, value in seen.items())
        print(f"  round {turn}  {queue.name:<16}{told or part + ': not measured'}", flush=True)

    def runs(self, queue, redis: Redis) -> dict:
        count = max(1, round(self.sizes["jobs"] * queue.share))
        bulk = queue.fill(redis, count)
        seen = queue.work(redis, count)
        return {"run_per_second": seen.per_second, "bulk_per_second": bulk, "worker_mib": seen.memory_bytes / 2**20}

    def singles(self, queue, redis: Redis) -> dict:
        return {"single_per_second": queue.single(redis, self.sizes["single"])}

    def lateness(self, queue, redis: Redis) -> dict:
        late = queue.lateness(redis, self.sizes["late"], self.sizes["spread_ms"])
        if len(late) != self.sizes["late"]:
            raise Failure(f"{len(late)} jobs told how late they were, of {self.sizes['late']}")
        early = sum(one < -1 for one in late)
        if early:
            print(f"  {queue.name}: {early} jobs began more than 1 ms before they were due", flush=True)
        return {"late_p50_ms": percentile(late, 50), "late_p99_ms": percentile(late, 99)}

    def memory(self, queue, redis: Redis) -> dict:
        # A queue that takes long for it gets fewer, as in the runs.
        count = max(1, round(self.sizes["far"] * max(queue.share, 0.2)))
        empty = redis.memory_bytes()
        queue.fill_far(redis, count)
        time.sleep(1)
        return {"scheduled_bytes": (redis.memory_bytes() - empty) / count}

    def rates(self, turn: int, part: str, ours: list[queues.Hourhand], peers: list[queues.Peer], measure: Callable[..., dict],
              known: dict[str, dict]) -> dict[str, dict]:
        """Hourhand runs between the peers, so one run of it is right beside two of them. A peer with `known` figures doesn't run again."""
        seen = {}
        peers = self.peers_of(part, peers)
        for queue in (*peers[:1], *ours, *peers[1:]):
            if queue in peers and known.get(queue.name):
                self.record(queue, part, turn, known[queue.name])
            else:
                seen[queue.name] = self.turn(queue, part, turn, measure=measure)
        return seen

    def posting(self, fetch: queues.Hourhand, peers: list[queues.Peer], authority: Path) -> None:
        """All rounds of the jobs that POST from Rust."""
        for turn in range(1, self.sizes["rounds"] + 1):
            for scheme in SCHEMES:
                rate = partial(posts.rate, post=Post(scheme, authority), count=self.sizes["posts"])
                self.rates(turn, scheme, [fetch], peers, rate, {})

    def built(self, binary: Path, part: str) -> list[queues.Hourhand]:
        """Hourhand with the handler of a part. Empty if the part isn't measured, or if its build fails."""
        if part not in self.parts:
            return []
        print(f"building the handler of the part {part}", flush=True)
        try:
            if part == "rust_whole":
                return [queues.Hourhand(binary, whole.RUST_MODULE)]
            if part == "rust_sqlx":
                return [queues.Hourhand(binary, whole.build_sqlx_module())]
            if part in receivers.SERVERS:
                return [receivers.HourhandWithReceiver(binary, part)]
            return [posts.built(binary, part)]
        except Failure as why:
            self.failure(part, "not built", why)
            return []

    def whole_jobs(self, binary: Path, peers: list[queues.Peer], https: Post) -> None:
        """All rounds of the whole jobs. A peer runs once in each, before the parts that are compared with it."""
        ours = {part: self.built(binary, part) for part in WHOLE}
        if not any(ours.values()):
            return
        try:
            with Postgres() as postgres:
                for turn in range(1, self.sizes["rounds"] + 1):
                    known: dict[str, dict] = {}
                    for part, (peer, *_) in WHOLE.items():
                        job = whole.charge(part, https.authority, postgres, self.sizes["connections"])
                        rate = partial(whole.rate, job=job, count=self.sizes[WHOLE_SIZES[peer]])
                        known |= self.rates(turn, part, ours[part], peers, rate, known)
        except Failure as why:
            self.failure("postgres", "not set up", why)

    def languages(self, binary: Path, peers: list[queues.Peer], https: Post) -> None:
        """All rounds of the jobs that POST from JavaScript and Python."""
        ours = {part: self.built(binary, part) for part in LANGUAGES}
        rate = partial(posts.rate, post=https, count=self.sizes["python"])
        for turn in range(1, self.sizes["rounds"] + 1):
            self.rates(turn, "javascript", ours["javascript"], peers, partial(rate, count=self.sizes["javascript"]), {})
            # Celery runs once, between the two handlers in Python.
            for build in ours["python"]:
                self.turn(build, "python", turn, measure=rate)
            celery = self.rates(turn, "python", [], peers, rate, {})
            self.rates(turn, "requests", ours["requests"], peers, rate, celery)

    def updating(self, binary: Path, peers: list[queues.Peer], here: dict) -> None:
        """All rounds of the jobs that update a row."""
        if not set(UPDATING) & set(self.parts):
            return
        try:
            script = [queues.Hourhand(binary, updates.HANDLER)]
            module = [queues.Hourhand(binary, updates.MODULE)] if "module" in self.parts else []
            with Postgres() as postgres:
                here["postgres"] = postgres.ask("show server_version", database="postgres")
                print(f"PostgreSQL {here['postgres']}", flush=True)
                rate = partial(updates.Shop(postgres, script[0], self.sizes["connections"]).rate, count=self.sizes["updates"])
                for turn in range(1, self.sizes["rounds"] + 1):
                    plain = self.rates(turn, "autocommit", script, peers, partial(rate, update=updates.AUTOCOMMIT), {})
                    self.rates(turn, "transaction", script, peers, partial(rate, update=updates.TRANSACTION), plain)
                    once = self.rates(turn, "receipt", script, peers, partial(rate, update=updates.RECEIPT), {})
                    self.rates(turn, "module", module, peers, partial(rate, update=updates.RECEIPT), once)
        except Failure as why:
            self.failure("postgres", "not set up", why)

    def stepping(self, binary: Path, peers: list[queues.Peer]) -> None:
        """All rounds of the runs with steps. DBOS runs once in each, between the two languages."""
        if "steps" not in self.parts:
            return
        print("building the handler of the part steps", flush=True)
        try:
            rust, python = queues.Hourhand(binary, steps.MODULE), posts.built(binary, "python_steps")
            runs, both = self.sizes["step_runs"], ["rust_per_second", "python_per_second"]
            dbos = [(peer, runs // 10, both) for peer in peers if takes_part(peer, "steps")]
            for turn in range(1, self.sizes["rounds"] + 1):
                take = partial(self.turn, part="steps", turn=turn)
                with Postgres() as postgres:
                    shop = updates.Shop(postgres, rust, self.sizes["connections"])
                    for queue, count, figures in ((rust, runs, both[:1]), *dbos, (python, runs // 3, both[1:])):
                        take(queue, measure=partial(steps.rate, shop=shop, count=count, figures=figures))
                take(rust, measure=partial(steps.events, count=self.sizes["events"]))
        except Failure as why:
            self.failure("steps", "not set up", why)

    def no_op(self, hourhand: queues.Hourhand, peers: list[queues.Peer]) -> None:
        """All rounds of the runs. The other parts take longer, so they are measured once."""
        for turn in range(1, self.sizes["rounds"] + 1):
            self.rates(turn, "runs", [hourhand], peers, self.runs, {})

        for part, measure in (("singles", self.singles), ("lateness", self.lateness), ("memory", self.memory)):
            self.rates(1, part, [hourhand], peers, measure, {})

    def on_redis8(self, hourhand: queues.Hourhand, peers: list[queues.Peer], here: dict) -> None:
        """All rounds of the no-op jobs beside ChasquiMQ. Without that peer, Redis 8 isn't installed."""
        if not any(isinstance(peer, queues.ChasquiMq) for peer in peers):
            return
        here["redis8"] = redis_version(redis8.SERVER)
        print(f"Redis {here['redis8']}", flush=True)

        for turn in range(1, self.sizes["rounds"] + 1):
            for part, delay_ms in redis8.DELAYS_MS.items():
                rate = partial(redis8.rate, count=2 * self.sizes["jobs"], delay_ms=delay_ms)
                self.rates(turn, part, [hourhand], peers, rate, {})


def redis_version(server: str) -> str:
    return run([server, "--version"], queues.ROOT).split()[2].removeprefix("v=")


def machine() -> dict:
    cpus = [line.split(":", 1)[1].strip() for line in Path("/proc/cpuinfo").read_text().splitlines() if line.startswith("model name")]
    return {"cores": len(os.sched_getaffinity(0)), "cpu": cpus[0] if cpus else "unknown", "kernel": platform.release(),
            "redis": redis_version("redis-server"),
            "node": run(["node", "--version"], queues.ROOT).strip(), "python": platform.python_version()}


def explain(sizes: dict, here: dict, hourhand: queues.Hourhand, peers: list[queues.Peer]) -> None:
    settings = ", ".join(f"{name} {value or 'off'}" for name, value in REDIS_SETTINGS.items())
    print(f"Machine: {here['cores']} cores, {here['cpu']}, Linux {here['kernel']}")
    print(f"Redis {here['redis']} on the same cores: {settings}")
    print("Sizes: " + ", ".join(f"{name} {value:,}" for name, value in sizes.items()))
    for queue in (hourhand, *peers):
        print(f"  {queue.name} {queue.version}: {queue.setting}"
              + (f"; {round(sizes['jobs'] * queue.share):,} no-op jobs a run" if queue.share else ""))


def install(bench: Bench, peers: list[queues.Peer]) -> list[queues.Peer]:
    ready = []
    for peer in peers:
        print(f"installing {peer.name} {peer.version}", flush=True)
        try:
            peer.install()
            ready.append(peer)
        except Failure as why:
            bench.failure(peer.name, "not installed", why)
    return ready


def main() -> int:
    given = options()
    # Also where a shell has started it with Ctrl-C ignored, as it does in the background.
    signal.signal(signal.SIGINT, signal.default_int_handler)
    for ending in (signal.SIGTERM, signal.SIGHUP):
        signal.signal(ending, lambda *_: sys.exit(1))
    queues.HOME.mkdir(parents=True, exist_ok=True)
    alone = (queues.HOME / ".lock").open("w")
    try:
        fcntl.flock(alone, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except OSError:
        print("bench-peers: it runs in this folder already, and two would measure each other", file=sys.stderr)
        return 1
    try:
        hourhand = queues.Hourhand(given.binary, GUESTS / "noop.wasm")
        fetch = queues.Hourhand(given.binary, GUESTS / "fetch.wasm")
        https = Post("https", nginx.make_certificates(queues.HOME / "certificates"))
        here = machine()
    except (Failure, OSError) as why:
        print(f"bench-peers: {why}", file=sys.stderr)
        return 1
    bench = Bench(given.sizes, given.beside)
    try:
        peers = install(bench, given.peers)
        explain(given.sizes, here, hourhand, peers)
        bench.whole_jobs(given.binary, peers, https)
        bench.posting(fetch, peers, https.authority)
        bench.languages(given.binary, peers, https)
        bench.updating(given.binary, peers, here)
        bench.stepping(given.binary, peers)
        bench.no_op(hourhand, peers)
        bench.on_redis8(hourhand, peers, here)
    except KeyboardInterrupt:
        bench.failure("all", "interrupted", "not everything was measured")
    names = [peer.name for peer in given.peers]
    print(table(bench.measured, names, given.build))
    given.out.write_text(json.dumps({
        "machine": here, "redis_settings": REDIS_SETTINGS, "sizes": given.sizes, "quick": given.quick, "failed": bench.failed,
        "build": given.build,
        "queues": {queue.name: {"version": queue.version, "setting": queue.setting} for queue in (hourhand, *given.peers)},
        "summary": summary(bench.measured, names), "measurements": [vars(one) for one in bench.measured]}, indent=1) + "\n")
    print(f"\nEverything that was seen: {given.out}")
    for queue, why in bench.failed.items():
        print(f"{queue} failed: {why}", file=sys.stderr)
    return 1 if bench.failed else 0


if __name__ == "__main__":
    sys.exit(main())
