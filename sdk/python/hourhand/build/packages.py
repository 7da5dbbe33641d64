"""Finds the installed packages that requirements.txt needs, and keeps them packed with their bytecode in the cache."""

import csv
import hashlib
import os
import re
import shlex
import sys
import zlib
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from . import BuildError, deferred
from .engine import HERE, cache, digest, marked_as_used, snapshot
from .inside.boot import PACKAGES, pack, unpack

TOOLS = re.compile(r"componentize-py|hourhand|mypy|pip|pyright|pytest(-.*)?|ruff|types-.*|wheel")
REQUIREMENT = re.compile(r"([A-Za-z0-9][\w.-]*)\s*(?:\[([^]]*)\])?\s*(?:$|[<>=!~;@(]|--)")
EXTENSION = re.compile(r"(.*/\w+)(\.(cpython|abi3|pypy)[^/]*)?\.so")
UNUSED = re.compile(
    r"^\.\./|^/|(^|/)(__pycache__|tests)/|\.(libs|dylibs)/|\.dist-info/(?!METADATA$|entry_points.txt$|top_level.txt$)"
    r"|\.(a|c|cpp|exe|h|pth|pxd|pyc|pyi|pyx)$"
)


@dataclass
class Package:
    title: str
    files: dict[str, str]
    """The path on this machine, by the path in the module."""

    def read(self) -> dict[str, bytes]:
        contents: dict[str, bytes] = {}
        for path, source in self.files.items():
            extension = EXTENSION.fullmatch(path)
            if extension:
                contents[f"{extension[1]}.so"] = self.title.encode()
            else:
                contents[path] = deferred.with_deferred_imports(path, Path(source).read_bytes())
        return contents


def normalize(name: str) -> str:
    return re.sub(r"[-_.]+", "-", name.strip()).lower()


def installed() -> dict[str, Path]:
    """The `.dist-info` directories by the name of their package. `importlib.metadata` is slow to import."""
    found: dict[str, Path] = {}
    for directory in filter(os.path.isdir, sys.path):
        for name in os.listdir(directory):
            if name.endswith(".dist-info"):
                found.setdefault(normalize(name.partition("-")[0]), Path(directory, name))
    return found


def version(info: Path) -> str:
    return info.stem.partition("-")[2]


def library() -> Package:
    """The package without its parts that never run in a job."""
    root = HERE.parent
    outside = ("build", "client", "django", "receiver", "sqlalchemy.py")
    sources = (path for path in root.rglob("*.py") if path.parts[len(root.parts)] not in outside)
    files = {f"{PACKAGES}/hourhand/{path.relative_to(root)}": path for path in sources}
    files |= {f"{PACKAGES}/_hourhand/{path.name}": path for path in HERE.glob("inside/*.py")}
    return Package("hourhand", {path: str(source) for path, source in sorted(files.items())})


def required(requirements: Path, infos: dict[str, Path]) -> list[Package]:
    """pip has evaluated the markers. So a requirement with a marker is packed if it is installed."""
    waiting = list(_lines(requirements, infos)) if requirements.exists() else []
    # The sandbox has no time zones of a system.
    waiting.append(("tzdata;", "hourhand"))
    seen: set[tuple[str, str]] = set()
    while waiting:
        line, origin = waiting.pop()
        match = REQUIREMENT.match(line)
        if not match:
            raise BuildError(f"{origin}: expected the name of a package, got {line.split()[0]!r}")
        name = normalize(match[1])
        if TOOLS.fullmatch(name) or (name not in infos and ";" in line):
            continue
        if name not in infos:
            raise BuildError(f"{origin} requires {name}, which is not installed: run pip install -r requirements.txt")
        for extra in {"", *map(normalize, (match[2] or "").split(","))}:
            if (name, extra) not in seen:
                seen.add((name, extra))
                waiting += [(line, name) for line in _dependencies(infos[name], extra)]
    return [_package(name, infos[name]) for name, extra in sorted(seen) if not extra]


def _lines(file: Path, infos: dict[str, Path]) -> Iterator[tuple[str, str]]:
    for line in file.read_text("utf-8-sig").replace("\\\n", " ").splitlines():
        line = re.sub(r"(^|\s)#.*|^\s*(-e|--editable)[\s=]*", "", line).strip()
        if included := re.fullmatch(r"(?:-r|--requirement)[\s=]*(.+)", line):
            yield from _lines(file.parent / shlex.split(os.path.expandvars(included[1]))[0], infos)
        elif line.startswith("-") or not line:
            continue
        elif (named := REQUIREMENT.match(line)) and not named[1].endswith((".whl", ".tar.gz", ".zip")) or " @ " in line:
            yield line, file.name
        elif name := _by_location(line, infos):
            yield name, file.name


def _by_location(line: str, infos: dict[str, Path]) -> str | None:
    """Turns a line with a path or a URL into one with a name. pip notes where such a package came from."""
    written, has_marker, _ = line.partition("; " if "://" in line else ";")
    written, bracket, extras = written.partition(" --")[0].strip().partition("[")
    location = os.path.expandvars(written)
    if os.path.basename(location.rstrip("/")) == "hourhand":
        return "hourhand"
    url = Path(location).resolve().as_uri() if "://" not in location else re.sub(r"^git\+|@[^/]*$|#.*", "", location)
    for name, info in infos.items():
        origin = info / "direct_url.json"
        if origin.exists() and f'"{url}"' in origin.read_text("utf-8"):
            return name + bracket + extras
    if has_marker:
        return None
    shown = os.path.basename(written.rstrip("/"))
    raise BuildError(f"requirements.txt: no installed package comes from {shown}: install it, or write NAME @ URL")


def _dependencies(info: Path, extra: str) -> Iterator[str]:
    headers = (info / "METADATA").read_text("utf-8").partition("\n\n")[0]
    for line in re.findall(r"^Requires-Dist: *(.*)", headers, re.MULTILINE):
        if extra in map(normalize, re.findall(r"""extra *== *["']([^"']*)""", line) or [""]):
            yield line


def _package(name: str, info: Path) -> Package:
    origin = info / "direct_url.json"
    if not (info / "RECORD").exists() or origin.exists() and re.search(r'"editable": *true', origin.read_text("utf-8")):
        raise BuildError(f"cannot list the files of {name}: install it with pip in a virtual environment, without -e")
    rows = csv.reader((info / "RECORD").read_text("utf-8").splitlines())
    paths = sorted(row[0] for row in rows if row and not row[0].endswith(".pyc") and not UNUSED.search(row[0]))
    root = str(info.parent)
    stand_in = {f"{PACKAGES}/jiter/__init__.py": str(HERE / "jiter.py")} if name == "jiter" else {}
    return Package(f"{name} {version(info)}", {f"{PACKAGES}/{path}": f"{root}/{path}" for path in paths} | stand_in)


def archives(packages: list[Package], engine: Path) -> list[bytes]:
    """An archive is named by its contents, so all projects share it. A link that is named by the sizes and times of
    the files saves reading them."""
    directory = cache("python-packages")
    tools = digest(engine.name, (HERE / "inside/boot.py").read_bytes())
    rewriter = (HERE / "deferred.py").read_bytes()
    links = [directory / f"{digest(tools, rewriter, _stamps(package))}.link" for package in packages]
    missing: dict[Path, dict[str, bytes]] = {}
    for package, link in zip(packages, links, strict=True):
        if not link.exists():
            files = package.read()
            name = digest(tools, [(path, hashlib.sha256(content).digest()) for path, content in files.items()])
            if not (directory / name).exists():
                missing[directory / name] = {path: zlib.compress(content) for path, content in files.items()}
            _staged(link).symlink_to(name)
            _staged(link).replace(link)
    bytecode = _compile([file for files in missing.values() for file in files.items()], engine) if missing else {}
    for archive, files in missing.items():
        own = {f"{path}c": bytecode[f"{path}c"] for path in files if f"{path}c" in bytecode}
        _staged(archive).write_bytes(pack(files) + pack(own))
        _staged(archive).replace(archive)
    return [marked_as_used(link).read_bytes() for link in links]


def _staged(path: Path) -> Path:
    return path.with_name(f".{path.name}.{os.getpid()}")


def _stamps(package: Package) -> list[tuple[str, int, int, int, int]]:
    """The time of the last change of status is among them: no program can set it back."""
    statuses = ((source, os.stat(source)) for source in package.files.values())
    return [(source, s.st_ino, s.st_size, s.st_mtime_ns, s.st_ctime_ns) for source, s in statuses]


def _compile(files: list[tuple[str, bytes]], engine: Path) -> dict[str, bytes | memoryview]:
    """Only the engine's version of Python can compile for it. Much source is spread over several processes."""
    from concurrent.futures import ThreadPoolExecutor  # Slow to import, and a warm build doesn't need it.

    sources = [file for file in files if file[0].endswith(".py")]
    count = min(1 + sum(len(content) for _, content in sources) // 500_000, os.cpu_count() or 1, 4)
    with ThreadPoolExecutor(count) as pool:
        answers = [pool.submit(snapshot, engine, [pack(dict(sources[first::count]))]) for first in range(count)]
        return unpack(b"".join(answer.result() for answer in answers))
