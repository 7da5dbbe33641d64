"""The format of a bundle, and imports from memory. The engine runs this file first, so it can't import its siblings.

An archive maps absolute paths to compressed contents. The bytecode of `x.py` is `x.pyc`. `x.so` stands for a C
extension, and contains the name of its package. Archives can be concatenated.
"""

import errno
import marshal
import sys
import warnings
import zlib
from collections.abc import Container, Iterable, Iterator, Mapping
from importlib.machinery import ModuleSpec, SourceFileLoader
from types import CodeType, FrameType
from typing import Any

PACKAGES = "/site-packages"
REQUEST = "request"
BUILD_AGAIN = "the trial of lazy imports has changed the snapshot"
# The newest format of `marshal` that Python 3.10 reads.
MARSHAL_VERSION = 4
NOT_PACKED = "No such file or directory (the module has only the project's code, templates/ and data/)"
WITHOUT_PACKAGE = "call the service's HTTP API with job.http, or run the job in your application, in a webhook receiver"
INSTEAD_OF_EXTENSION = {
    "pydantic_core": "Add pydantic<2 to requirements.txt",
    "psycopg2": "Use job.sql for a database",
}
FILE_EVENTS = {
    "open",
    *(f"os.{name}" for name in "chdir link mkdir remove rename rmdir symlink truncate utime".split()),
}

Use = tuple[str, str, str, bool]
"""The place, a module, a dotted name within it or "", and whether the code can do without the module."""


def pack(files: Mapping[str, bytes | memoryview]) -> bytes:
    index = marshal.dumps([(path, len(content)) for path, content in files.items()], MARSHAL_VERSION)
    return b"".join([len(index).to_bytes(4, "little"), index, *files.values()])


def unpack(archives: bytes | memoryview) -> dict[str, bytes | memoryview]:
    """The contents are views of `archives`, so that a module has them only once."""
    view, at = memoryview(archives), 0
    files: dict[str, bytes | memoryview] = {}
    while at < len(view):
        start = at + 4
        at = start + int.from_bytes(view[at:start], "little")
        for path, size in marshal.loads(view[start:at]):
            files[path] = view[at : at + size]
            at += size
    return files


def call_stack() -> list[FrameType]:
    """The frames of the callers, the innermost first."""
    frames: list[FrameType] = []
    # The direct caller's frame would make a cycle, and the build doesn't collect those.
    frame = sys._getframe(2)  # pyright: ignore[reportPrivateUsage]
    while frame:
        frames.append(frame)
        frame = frame.f_back
    return frames


def is_project_file(filename: str) -> bool:
    return not filename.startswith(("/", "<"))


def used_package(filenames: Iterable[str], imported: Container[str] = ()) -> str | None:
    """The outermost package that the project's code has called, in a stack that begins with its innermost frame.

    One that the project has `imported` comes first: a call of boto3 begins in a decorator of botocore.
    """
    packages: list[str] = []
    for filename in filenames:
        if is_project_file(filename):
            break
        is_hourhand = filename.startswith((f"{PACKAGES}/hourhand/", f"{PACKAGES}/_hourhand/"))
        if filename.startswith(f"{PACKAGES}/") and not is_hourhand:
            packages.append(filename.split("/")[2].removesuffix(".py"))

    candidates = [package for package in packages if package in imported] or packages
    return candidates[-1] if candidates else None


def extension_refusal(extension: str, distribution: str, package: str | None) -> str:
    """`distribution` contains the C extension, and `package` is the one that the project uses."""
    owner = extension.partition(".")[0]
    if package in (None, owner):
        need = f"{distribution} needs its C extension {extension}"
    else:
        need = f"{package} needs the C extension {extension} of {distribution}"

    advice = INSTEAD_OF_EXTENSION.get(owner, f"Replace {package or owner} with pure Python, {WITHOUT_PACKAGE}")
    return f"{need}, and the sandbox runs only Python code. {advice}"


class Store:
    """The files of a module."""

    def __init__(self, files: dict[str, bytes | memoryview]) -> None:
        self.files = files
        self.building = True
        self.is_audited = False  # Whether other code has added an audit hook.
        self.imports = 0  # Also failed ones, but not those of the standard library.
        self.directories: dict[str, set[str]] = {"/": set()}
        for path in files:
            if not path.endswith(".pyc"):
                self._list(path)

    def _list(self, path: str) -> None:
        parent, _, name = path.rpartition("/")
        parent = parent or "/"
        if parent not in self.directories:
            self.directories[parent] = set()
            self._list(parent)
        self.directories[parent].add(name)

    def read(self, path: str) -> bytes:
        return zlib.decompress(self.files[path])

    def compile(self, path: str) -> CodeType:
        """In a traceback, a file of the project has its path within the project."""
        name = path if path.startswith(f"{PACKAGES}/") else path[1:]
        return compile(self.read(path), name, "exec", dont_inherit=True)

    def add_bytecode(self, path: str) -> None:
        self.files[f"{path}c"] = zlib.compress(marshal.dumps(self.compile(path)))

    def audit(self, event: str, arguments: tuple[object, ...]) -> None:
        """A hook for `sys.addaudithook`. The snapshot can't call WASI for a file, and C code tries that too: the parser
        opens the file of each syntax error."""
        if event == "sys.addaudithook":
            self.is_audited = True
        if self.building and event in FILE_EVENTS:
            raise FileNotFoundError(errno.ENOENT, NOT_PACKED, str(arguments[0]))
        if self.building and event == "time.sleep":
            raise RuntimeError("cannot sleep while the module is built: move the call into a handler")

    def finder(self, directory: str) -> "Finder":
        """A hook for `sys.path_hooks`."""
        if directory not in self.directories:
            raise ImportError(f"{directory} is not in the module")
        return Finder(self, directory)


class Loader(SourceFileLoader):
    def __init__(self, store: Store, name: str, path: str) -> None:
        super().__init__(name, path)
        self.store = store

    def get_code(self, fullname: str) -> CodeType:
        if not self.path.startswith("/python/"):
            self.store.imports += 1
        if self.path.endswith(".so"):
            package = used_package(frame.f_code.co_filename for frame in call_stack())
            reason = extension_refusal(self.name, self.store.read(self.path).decode(), package)
            # PyJWT does without cryptography only after this kind of error.
            kind = ModuleNotFoundError if self.name.startswith("cryptography.") else ImportError
            raise kind(reason, name=self.name, path=self.path)
        if f"{self.path}c" in self.store.files:
            return marshal.loads(self.store.read(f"{self.path}c"))
        return self.store.compile(self.path)


class Finder:
    """Finds the modules of one directory. Source wins over a C extension, which then is only a speed-up."""

    def __init__(self, store: Store, directory: str) -> None:
        self.store, self.directory = store, directory

    def find_spec(self, name: str, target: object = None) -> ModuleSpec | None:
        stem = f"{self.directory.rstrip('/')}/{name.rpartition('.')[2]}"
        for path in (f"{stem}/__init__.py", f"{stem}.py", f"{stem}/__init__.so", f"{stem}.so"):
            if path in self.store.files:
                spec = ModuleSpec(name, Loader(self.store, name, path), origin=path)
                spec.has_location = True
                spec.submodule_search_locations = [stem] if path.startswith(f"{stem}/") else None
                return spec
        if stem not in self.store.directories:
            return None
        namespace = ModuleSpec(name, None)
        namespace.submodule_search_locations = [stem]
        return namespace

    def iter_modules(self, prefix: str = "") -> Iterator[tuple[str, bool]]:
        """For `pkgutil`."""
        for name in sorted({entry.partition(".")[0] for entry in self.store.directories[self.directory]}):
            spec = self.find_spec(name)
            if name != "__init__" and spec and spec.loader:
                yield prefix + name, spec.submodule_search_locations is not None


def compile_all(store: Store) -> bytes:
    """An archive of the bytecode. A file with a syntax error gets none, and raises if it is imported."""
    with warnings.catch_warnings():
        warnings.simplefilter("ignore")
        for path in [path for path in store.files if path.endswith(".py")]:
            try:
                store.add_bytecode(path)
            except (SyntaxError, ValueError, RecursionError):
                continue
    return pack({path: content for path, content in store.files.items() if path.endswith(".pyc")})


def boot(engine: Any, archives: memoryview) -> bytes:
    """Prepares a module. A bundle without a request asks only for bytecode."""
    files = unpack(archives)
    request = files.pop(REQUEST, None)
    if request:
        files |= dict.fromkeys(engine.BYTECODE, zlib.compress(b""))
        files |= {f"{path}c": code for path, code in engine.BYTECODE.items()}
    store = Store(files)
    sys.addaudithook(store.audit)
    if not request:
        return compile_all(store)
    # The bundle was copied on its way here. Zeros in the freed copy take no room in the module's file.
    [bytearray(1 << 20) for _ in range((len(archives) >> 20) - 1)]
    sys.path[:] = ["/", "/python", PACKAGES]
    sys.path_hooks.insert(0, store.finder)
    sys.path_importer_cache.clear()
    start: Any = __import__("_hourhand.start").start
    return start.prepare(engine, store, marshal.loads(request))
