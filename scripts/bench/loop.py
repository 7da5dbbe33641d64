#!/usr/bin/env python3
"""How long a change of a handler takes to show, with two builds of Hourhand, and what a job in JavaScript or Python
costs: see "The development loop" in docs/dev/performance.md."""

import argparse
import json
import os
import secrets
import shutil
import statistics
import sys
import tempfile
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from peers.processes import Failure, Process, run, tail

ROOT = Path(__file__).resolve().parents[2]
PATIENCE_S = 900
KIND = "greet"
# The lines of `dev` and of a runner for a new version.
SERVED, LOADED = f"{KIND} is served by", "handler loaded"
DEV_STORE = ("--store", "sqlite://.hourhand/dev.db")
PAYLOAD = '{"name":"Ada"}'
# Each version has a new word after this text, which is in the source once, and in the result.
GREETING = "hello, "
SAVE, LOAD = "from saving a file to the job's result", "a runner loads the next version"
# Crates that bring a module in Rust to over 1 MB, and the statements that use them.
LARGE_CRATES = ("regex@1", "url@2", "chrono@0.4")
LARGE_STATEMENTS = """
    let words = regex::Regex::new(r"\\w+")?.find_iter(&order.name).count();
    let url = url::Url::parse(&format!("https://example.org/{}", order.name))?;
    log::info!("{words} {url} {}", chrono::Utc::now().to_rfc3339());
"""


@dataclass(frozen=True)
class Language:
    # Of `handler new` and of the file to edit, the first that a build has.
    templates: tuple[str, ...]
    sources: tuple[str, ...]
    # For each figure that is measured: the highest ratio to the earlier build, and the target in seconds.
    goals: dict[str, tuple[float, int]]
    example: str = ""
    # A handler that is added to the example, whose own jobs need a database and a payment API.
    greeter: str = ""


SCRIPT_GOALS = {SAVE: (0.1, 2), LOAD: (0.2, 1)}
# The module of `dev` is a development build, which no runner gets.
RUST = Language(("rust",), ("src/lib.rs",), {SAVE: (0.5, 3)})
LANGUAGES = {
    "Rust": RUST,
    "JavaScript": Language(
        ("ts", "js"),
        ("handler.ts", "handler.js"),
        SCRIPT_GOALS,
        "typescript",
        f'\nexport const {KIND} = handler("{KIND}", () => "{GREETING}Ada");\n',
    ),
    "Python": Language(
        ("python",),
        ("handlers.py", "job_handler.py"),
        SCRIPT_GOALS,
        "python",
        f'\n\n@handler\ndef {KIND}(_: object, job: Job) -> str:\n    return "{GREETING}Ada"\n',
    ),
}


@dataclass
class Project:
    """A project with its `hourhand dev`, and a runner that gets the modules of that."""

    name: str
    binary: Path
    language: Language
    home: Path
    # Of `dev` and the build. The projects of a build share it, as on a user's machine.
    cache: Path
    rounds: int
    stack: ExitStack
    seconds: dict[str, list[float]] = field(default_factory=lambda: {SAVE: [], LOAD: []})

    @property
    def folder(self) -> Path:
        return self.home / "project"

    def env(self, cache: Path) -> dict[str, str]:
        ours = {name: value for name, value in os.environ.items() if not name.startswith(("HOURHAND_", "REDIS_URL"))}
        return ours | {"HOURHAND_CACHE_DIR": str(cache), "HOURHAND_HTTP": "off"}

    def ask(self, folder: Path, *words: str) -> str:
        return run([str(self.binary), *words], folder, self.env(self.cache), PATIENCE_S)

    def create(self) -> None:
        offered = self.ask(ROOT, "handler", "new", "--help")
        template = next(name for name in self.language.templates if f"- {name}:" in offered)
        self.home.mkdir()
        self.ask(self.home, "handler", "new", KIND, "--lang", template, "--dir", str(self.folder))

    def copy_example(self) -> None:
        """The example with its library, and without the grants and settings that only its own jobs need."""
        built = shutil.ignore_patterns("node_modules", "venv", ".hourhand", "*.wasm")
        shutil.copytree(ROOT / "examples" / self.language.example, self.folder, ignore=built)
        for file in self.folder.glob("*.toml"):
            file.unlink()
        with self.source().open("a") as source:
            source.write(self.language.greeter)

    def enlarge(self) -> None:
        """Makes the module of a new project in Rust as large as that of a real application."""
        run(["cargo", "add", *LARGE_CRATES], self.folder, patience_s=PATIENCE_S)
        last_statement = "    let text = "
        self.source().write_text(self.source().read_text().replace(last_statement, LARGE_STATEMENTS + last_statement))

    def source(self) -> Path:
        return next(file for name in self.language.sources if (file := self.folder / name).exists())

    def start(self) -> None:
        """Runs a job of the first version in `dev`, and in the runner."""
        if (self.folder / "package.json").exists():
            run(["npm", "install", "--no-audit", "--no-fund"], self.folder, patience_s=PATIENCE_S)
        self.dev = self.spawn("dev", self.folder, self.cache)
        until_logged(self.dev, SERVED, 1)
        self.until_result(self.folder, GREETING, *DEV_STORE)
        if LOAD in self.language.goals:
            self.start_runner()
        print(f"{self.name}: the first version serves", flush=True)

    def start_runner(self) -> None:
        # With a copy of the cache, the runner needn't compile the first version again. It has none of the next.
        shutil.copytree(self.cache, self.home / "runner/cache")
        self.deploy(self.home / "runner")
        self.runner = self.spawn("run", self.home / "runner", self.home / "runner/cache")
        self.runner.wait_for(LOADED, PATIENCE_S)
        self.until_result(self.home / "runner", GREETING)

    def spawn(self, command: str, folder: Path, cache: Path) -> Process:
        # The log is outside of the project, whose files `dev` watches.
        log = self.home / f"{command}-{folder.name}.log"
        words = [str(self.binary), command, *(["--state-dir", "state"] if command == "run" else [])]
        process = self.stack.enter_context(Process(words, log, folder, self.env(cache)))
        # At SIGTERM, `dev` also ends a build.
        self.stack.callback(process.end)
        return process

    def deploy(self, runner: Path) -> None:
        """Copies module and manifest. With only one of them, the runner would wait 5 s for the other."""
        (runner / "handlers").mkdir(parents=True, exist_ok=True)
        module = next(self.folder.glob("*.wasm"))
        for file in filter(Path.exists, (module.with_suffix(".toml"), module)):
            shutil.copyfile(file, runner / "staged")
            (runner / "staged").rename(runner / "handlers" / file.name)

    def job(self, folder: Path, *flags: str) -> dict[str, Any]:
        return json.loads(self.ask(folder, "enqueue", KIND, PAYLOAD, "--wait", "--json", *flags))

    def until_result(self, folder: Path, text: str, *flags: str) -> None:
        give_up = time.monotonic() + 60
        while text not in (result := self.job(folder, *flags)["result"]):
            if time.monotonic() > give_up:
                raise Failure(f"{self.name}: expected a result with {text!r}, got {result!r}")

    def change(self) -> None:
        """One round: the module that `dev` builds is the runner's next version."""
        greeting = f"{GREETING}{secrets.token_hex(4)} "
        source = self.source()
        # With a rename, `dev` never builds half of the file, however slow the disk is.
        staged = self.home / "staged"
        staged.write_text(source.read_text().replace(GREETING, greeting))
        # `dev` backs off if files keep changing within a second of its last output.
        time.sleep(1.1)
        served = logged(self.dev, SERVED)
        begun = time.monotonic()
        staged.rename(source)
        until_logged(self.dev, SERVED, served + 1)
        self.until_result(self.folder, greeting, *DEV_STORE)
        self.seconds[SAVE].append(time.monotonic() - begun)
        print(f"{self.name}: saved {self.seconds[SAVE][-1]:.2f} s", flush=True)
        if LOAD in self.language.goals:
            self.load(greeting)

    def load(self, greeting: str) -> None:
        loaded = logged(self.runner, LOADED)
        begun = time.monotonic()
        self.deploy(self.home / "runner")
        until_logged(self.runner, LOADED, loaded + 1)
        self.until_result(self.home / "runner", greeting)
        self.seconds[LOAD].append(time.monotonic() - begun)
        print(f"{self.name}: loaded {self.seconds[LOAD][-1]:.2f} s", flush=True)

    def cost(self, jobs: int) -> str:
        """What a job and the module cost, on a runner that has compiled nothing before."""
        folder = self.home / "empty"
        self.deploy(folder)
        begun = time.monotonic()
        with self.spawn("run", folder, folder / "cache") as runner:
            runner.wait_for(LOADED, PATIENCE_S)
            first_s = time.monotonic() - begun
            job_ms = statistics.median(self.job(folder)["duration_ms"] for _ in range(jobs))
        module = next(self.folder.glob("*.wasm"))
        tried = json.loads(self.ask(folder, "handler", "run", str(module), "--payload", PAYLOAD, "--json"))
        return (
            f"{job_ms:.2f} ms a job (median of {jobs}), {tried['memory_bytes_peak'] / 2**20:.1f} MiB a job, "
            f"module {module.stat().st_size / 1e6:.1f} MB, first load {first_s:.1f} s"
        )


def logged(process: Process, text: str) -> int:
    return process.log.read_text(errors="replace").count(text)


def until_logged(process: Process, text: str, times: int) -> None:
    give_up = time.monotonic() + PATIENCE_S
    while logged(process, text) < times:
        process.check()
        if logged(process, ": NOT ") or time.monotonic() > give_up:
            raise Failure(f"expected {text!r} {times} times in a log, which ends:\n{tail(process.log, 30)}")
        time.sleep(0.01)


def report(rows: list[tuple[Project, Project | None]]) -> None:
    """Each row has a project, and the one that it is compared with."""
    for figure in (SAVE, LOAD):
        print(f"\n{figure}, seconds")
        for project, before in rows:
            if figure not in project.language.goals:
                continue
            most, target_s = project.language.goals[figure]
            times = project.seconds[figure]
            median = statistics.median(times)
            line = f"  {project.name:<28}{median:>7.2f}  ({min(times):.2f} to {max(times):.2f}, n = {len(times)})"
            line += f"  target {target_s}"
            if before:
                ratio = median / statistics.median(before.seconds[figure])
                line += f"  {ratio:.3f} times as long, at most {most}{': MISSED' if ratio > most else ''}"
            print(line)


def positive(text: str) -> int:
    if int(text) < 1:
        raise argparse.ArgumentTypeError(f"expected a number from 1 on, got {text}")
    return int(text)


def options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("binary", type=Path, help="the build to measure")
    add("--before", type=Path, help="an earlier build to compare it with")
    add("--language", action="append", choices=LANGUAGES, help="only this one [default: all]")
    add("--rounds", type=positive, default=3, help="changes of each project [default: 3]")
    add("--rounds-before", type=positive, default=1, help="the same for the earlier build [default: 1]")
    add("--jobs", type=positive, default=100, help="jobs for the time of a job [default: 100]")
    return parser.parse_args()


def measure(given: argparse.Namespace, top: Path, stack: ExitStack) -> None:
    rows: list[tuple[Project, Project | None]] = []
    new: list[Project] = []

    def project(language: str, what: str, binary: Path, rounds: int) -> Project:
        cache = top / f"cache-{language}-{'before' if what == 'before' else 'now'}"
        name = f"{language}, {what}"
        return Project(name, binary.resolve(), LANGUAGES[language], top / str(len(rows)), cache, rounds, stack)

    for language in given.language or LANGUAGES:
        before = None
        if given.before:
            before = project(language, "before", given.before, given.rounds_before)
            before.create()
            rows.append((before, None))
        new.append(project(language, "new project", given.binary, given.rounds))
        new[-1].create()
        rows.append((new[-1], before))
        if LANGUAGES[language] is RUST:
            large = project(language, "1 MB", given.binary, given.rounds)
            large.create()
            large.enlarge()
        else:
            large = project(language, "example", given.binary, given.rounds)
            large.copy_example()
        rows.append((large, None))
    projects = [one for one, _ in rows]

    def start_all(language: Language) -> None:
        for one in projects:
            if one.language is language:
                one.start()

    # First builds aren't measured, so the languages do them at once. Processes end with the thread that started them.
    pool = stack.enter_context(ThreadPoolExecutor(len(LANGUAGES)))
    list(pool.map(start_all, LANGUAGES.values()))
    for turn in range(max(one.rounds for one in projects)):
        for one in projects:
            if turn < one.rounds:
                one.change()
    report(rows)
    print("\nwhat the language costs", flush=True)
    for one in new:
        if one.language is not RUST:
            print(f"  {one.name:<28}{one.cost(given.jobs)}", flush=True)


def main() -> int:
    given = options()
    try:
        with tempfile.TemporaryDirectory(prefix="hourhand-loop-") as top, ExitStack() as stack:
            measure(given, Path(top), stack)
    except (Failure, OSError) as why:
        print(f"bench-loop: {why}", file=sys.stderr)
        return 1
    return 0


if __name__ == "__main__":
    sys.exit(main())
