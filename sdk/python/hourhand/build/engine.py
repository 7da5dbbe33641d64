"""The engine: CPython as a component, without any code of a user. It is built once on a machine, and then cached."""

import fcntl
import hashlib
import os
import subprocess
import sys
import time
from collections.abc import Generator
from contextlib import contextmanager, suppress
from pathlib import Path

from . import BuildError
from .inside.boot import BUILD_AGAIN

HERE = Path(__file__).parent
UNUSED_SECONDS_MAX = 30 * 86_400
WORLD = """package hourhand:engine;
world engine {
    include hourhand:job/interpreter@0.1.0;
    import wasi:cli/environment@0.2.0;
    export prepare: func(bundle: list<u8>) -> result<list<u8>, string>;
}
"""
ENVIRONMENT = """package wasi:cli@0.2.0;
interface environment {
    get-environment: func() -> list<tuple<string, string>>;
    get-arguments: func() -> list<string>;
    initial-cwd: func() -> option<string>;
}
"""


class BuildAgain(Exception):
    """The lazy imports work, but the module must not contain their effects."""


def cache(name: str) -> Path:
    directory = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", "hourhand", name)
    # The runner keeps compiled code here too, and distrusts a directory that others can write to.
    for each in (*reversed(directory.parents), directory):
        if not each.is_dir():
            each.mkdir(0o700, exist_ok=True)
    return directory


@contextmanager
def using_cache() -> Generator[None]:
    """A build that has added to the cache removes the entries that are long unused, unless another build is running."""
    engines, packages = cache("engines"), cache("python-packages")
    lock = os.open(packages, os.O_RDONLY)
    try:
        fcntl.flock(lock, fcntl.LOCK_SH)
        before = {*os.listdir(engines), *os.listdir(packages)}
        yield
        with suppress(OSError):
            if {*os.listdir(engines), *os.listdir(packages)} - before:
                fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)
                for entry in (*engines.glob("python-*"), *packages.iterdir()):
                    if time.time() - entry.lstat().st_mtime > UNUSED_SECONDS_MAX:
                        entry.unlink()
    finally:
        os.close(lock)


def marked_as_used(entry: Path) -> Path:
    """Marks a link and its target. A cache can be read-only."""
    with suppress(OSError):
        os.utime(entry)
        os.utime(entry, follow_symlinks=False)
    return entry


def digest(*parts: object) -> str:
    return hashlib.sha256(repr(parts).encode()).hexdigest()[:32]


def find_or_build(compiler_version: str) -> Path:
    sources = {
        "app/_hourhand_engine.py": (HERE / "glue.py").read_bytes(),
        "wit/engine.wit": WORLD.encode(),
        "wit/deps/job/job.wit": (HERE / "job.wit").read_bytes(),
        "wit/deps/cli/environment.wit": ENVIRONMENT.encode(),
    }
    engine = cache("engines") / f"python-{digest(sources, compiler_version)}.wasm"
    if not engine.exists():
        with engine.with_suffix(".lock").open("w") as lock:
            print("building the Python engine: this happens once, and takes about a minute", file=sys.stderr)
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not engine.exists():
                _build(sources, engine)
    return marked_as_used(engine)


def _build(sources: dict[str, bytes], engine: Path) -> None:
    import tempfile  # Slow to import, and a warm build doesn't need it.

    with tempfile.TemporaryDirectory(dir=engine.parent, prefix=".") as directory:
        for name, content in sources.items():
            Path(directory, name).parent.mkdir(parents=True, exist_ok=True)
            Path(directory, name).write_bytes(content)
        # The compiler would link what it finds in the active virtual environment into the engine.
        Path(directory, "empty/lib/python3/site-packages").mkdir(parents=True)
        environment = os.environ | {"VIRTUAL_ENV": f"{directory}/empty"}
        compiler = [sys.executable, "-c", "import componentize_py; componentize_py.script()"]
        arguments = "--quiet -d wit -w hourhand:engine/engine componentize -p app _hourhand_engine -o engine.wasm"
        if subprocess.run(compiler + arguments.split(), cwd=directory, env=environment).returncode:
            raise BuildError("componentize-py could not build the engine: its error is above")
        Path(directory, "engine.wasm").replace(engine)


def snapshot(engine: Path, bundle: list[bytes], output: str | None = None) -> bytes:
    """Runs a bundle in the engine. With `output` it writes the module, and without it returns the bundle's answer."""
    binary = os.environ.get("HOURHAND_BIN") or "hourhand"
    boot = (HERE / "inside/boot.py").read_bytes()
    command = [binary, "handler", "snapshot", str(engine), *([f"--output={output}"] if output else [])]
    stderr = subprocess.STDOUT if output else None
    try:
        process = subprocess.Popen(command, bufsize=0, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=stderr)
    except FileNotFoundError:
        raise BuildError(f"{binary} was not found: put hourhand on the PATH, or set HOURHAND_BIN") from None
    assert process.stdin and process.stdout
    with process:
        # `communicate` writes 4 KiB at a time. The command reads all of its input before it writes.
        try:
            with open(process.stdin.fileno(), "wb", closefd=False) as pipe:
                pipe.writelines([len(boot).to_bytes(4, "little"), boot, *bundle])
        except BrokenPipeError:
            pass  # The exit code tells.
        process.stdin.close()
        if output:
            for line in process.stdout:
                if BUILD_AGAIN.encode() in line:
                    raise BuildAgain
                sys.stderr.write(line.decode(errors="replace"))
        answer = process.stdout.read()
    if process.returncode:
        # The command has printed the reason.
        raise SystemExit(1)
    return answer
