#!/usr/bin/env python3
"""What a handler that computes costs beside the same code run natively: `thumbnail`, as it is shipped and built for size.

Each photograph is scaled by the native program and by jobs on a runner, interleaved. Prints the medians of the times, and of the ratios of each
round. `make bench-native` calls it, once release build, photographs and guests are there.
"""

import contextlib
import json
import os
import shutil
import statistics
import subprocess
import tempfile
from collections.abc import Iterator
from pathlib import Path

ROUNDS = 15
TOP = Path(__file__).resolve().parents[2]
BINARY = TOP / "target" / "release" / "hourhand"
OUT = TOP / "target" / "native"
ENV = {key: value for key, value in os.environ.items() if not key.startswith("HOURHAND") and key not in ("REDIS_URL", "RUSTFLAGS")}
FOR_SIZE = {"CARGO_PROFILE_RELEASE_OPT_LEVEL": "s", "RUSTFLAGS": "-Clink-arg=-zstack-size=131072"}


def output(directory: Path, *command: str | Path) -> str:
    return subprocess.run(command, cwd=directory, env=ENV, check=True, capture_output=True, text=True, timeout=120).stdout


def build(settings: dict[str, str], *arguments: str) -> None:
    command = ["cargo", "build", *arguments, "--locked", "--quiet", "--release", "--package", "thumbnail", "--target-dir", str(OUT)]
    subprocess.run(command, cwd=TOP / "guest-examples", env=ENV | settings, check=True)


@contextlib.contextmanager
def runner_with(module: Path) -> Iterator[Path]:
    """The directory of a runner that serves this module."""
    with tempfile.TemporaryDirectory() as name:
        home = Path(name)
        (home / "handlers").mkdir()
        shutil.copy(module, home / "handlers")
        command = [str(BINARY), "run", "--http", "off", "--state-dir", name]
        with subprocess.Popen(command, cwd=home, env=ENV, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL) as runner:
            try:
                yield home
            finally:
                runner.terminate()


def job_ms(home: Path, picture: Path) -> float:
    job = json.loads(output(home, BINARY, "enqueue", "thumbnail", "--payload-file", picture, "--wait", "--json"))
    return float(job["duration_ms"])


def native_ms(picture: Path) -> float:
    return float(output(TOP, OUT / "release" / "examples" / "native", picture).split()[-1])


def main() -> None:
    build({}, "--example", "native")
    build(FOR_SIZE, "--lib", "--target", "wasm32-wasip1")
    with (
        runner_with(TOP / "target" / "guests" / "thumbnail.wasm") as shipped,
        runner_with(OUT / "wasm32-wasip1" / "release" / "thumbnail.wasm") as small,
    ):
        print(f"milliseconds for a picture, medians of {ROUNDS}")
        for picture in sorted((TOP / "target" / "photographs").iterdir()):
            rounds = [(native_ms(picture), job_ms(shipped, picture), job_ms(small, picture)) for _ in range(ROUNDS)]
            line = [f"native {statistics.median(times[0] for times in rounds):.1f}"]
            for place, name in enumerate(["as shipped", "for size, without SIMD"], 1):
                ratio = statistics.median(times[place] / times[0] for times in rounds)
                line.append(f"{name} {statistics.median(times[place] for times in rounds):.1f} ({ratio:.2f} times)")
            print(f"{picture.name}: " + "; ".join(line), flush=True)


main()
