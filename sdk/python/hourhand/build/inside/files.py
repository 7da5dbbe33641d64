"""Lays the files of the module over the file system, read-only.

Other paths go to WASI in a job. During the build they don't exist, because the snapshot can't call WASI for files.
"""

import builtins
import errno
import functools
import io
import os
import stat
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Any

from .boot import NOT_PACKED, Store
from .refusal_log import refusal_log

HOME = "/nonexistent"
NO_TMP = "No temporary directory. Use io.BytesIO, or grant a writable /tmp in the manifest's allow.dirs"


class Entry:
    """Like `os.DirEntry`, which has no constructor."""

    def __init__(self, directory: str, name: str) -> None:
        self.name, self.path = name, os.path.join(directory, name)

    def __fspath__(self) -> str:
        return self.path

    def is_dir(self, *, follow_symlinks: bool = True) -> bool:
        return os.path.isdir(self.path) and (follow_symlinks or not self.is_symlink())

    def is_file(self, *, follow_symlinks: bool = True) -> bool:
        return os.path.isfile(self.path) and (follow_symlinks or not self.is_symlink())

    def is_symlink(self) -> bool:
        return os.path.islink(self.path)

    def is_junction(self) -> bool:
        return False

    def stat(self, *, follow_symlinks: bool = True) -> os.stat_result:
        return os.stat(self.path, follow_symlinks=follow_symlinks)


class Entries:
    """What `os.scandir` returns."""

    def __init__(self, directory: str, names: list[str]) -> None:
        self.entries = (Entry(directory, name) for name in names)
        self.close = self.entries.close

    def __iter__(self) -> Iterator[Entry]:
        return self

    def __next__(self) -> Entry:
        return next(self.entries)

    def __enter__(self) -> "Entries":
        return self

    def __exit__(self, *_: object) -> None:
        self.close()


class Overlay:
    """The replacements. Each gets the absolute path, and then the arguments of the call."""

    def __init__(self, store: Store) -> None:
        self.store, self.real_listdir = store, os.listdir
        self.size = functools.cache(self._size)

    def _size(self, packed: str) -> int:
        return len(self.store.read(packed))

    def open(self, packed: str, file: Any, mode: str = "r", buffering: int = -1, *text: Any, **named: Any) -> Any:
        if packed in self.store.directories:
            raise IsADirectoryError(errno.EISDIR, os.strerror(errno.EISDIR), str(file))
        if set(mode) - set("rbt"):
            raise OSError(errno.EROFS, "The files of the module are read-only", str(file))
        raw = io.BytesIO(self.store.read(packed))
        raw.name = str(file)
        reader = io.BufferedReader(raw)
        if "b" in mode:
            return reader
        options = dict(zip(("encoding", "errors", "newline"), text, strict=False)) | named
        return io.TextIOWrapper(reader, options.get("encoding"), options.get("errors"), options.get("newline"))

    def open_code(self, packed: str, path: str) -> Any:
        return self.open(packed, path, "rb")

    def stat(self, packed: str, path: object, **_: object) -> os.stat_result:
        is_file = packed in self.store.files
        mode, size = (stat.S_IFREG | 0o444, self.size(packed)) if is_file else (stat.S_IFDIR | 0o555, 0)
        times = {f"st_{name}time{unit}": 0 for name in "amc" for unit in ("", "_ns")}
        return os.stat_result((mode, abs(hash(packed)), 0, 1, 0, 0, size, 0, 0, 0), times)

    lstat = stat

    def listdir(self, packed: str, path: object = ".") -> list[str]:
        if packed not in self.store.directories:
            raise NotADirectoryError(errno.ENOTDIR, os.strerror(errno.ENOTDIR), packed)
        names = set(self.store.directories[packed])
        if not self.store.building:
            # A granted directory can have the same path.
            with suppress(OSError):
                names.update(self.real_listdir(packed))
        return sorted(names)

    def scandir(self, packed: str, path: Any = ".") -> Entries:
        return Entries(os.fsdecode(path or "."), self.listdir(packed))

    def find(self, path: Any) -> str | None:
        """The absolute path, if the module has it."""
        if path == "" or not isinstance(path, str | bytes | os.PathLike):
            return None
        full = os.path.abspath(os.fsdecode(path))  # pyright: ignore[reportUnknownArgumentType]
        return full if full in self.store.files or full in self.store.directories else None


class Patched:
    """Replaces a function whose first parameter is a path. Like a built-in, it doesn't become a method in a class."""

    def __init__(self, overlay: Overlay, real: Callable[..., Any], replacement: Callable[..., Any] | None) -> None:
        self.overlay, self.real, self.replacement = overlay, real, replacement
        functools.update_wrapper(self, real)

    def __call__(self, *arguments: Any, **named: Any) -> Any:
        path = arguments[0] if arguments else named.get("file", named.get("path"))
        if self.replacement and named.get("dir_fd") is None:
            if packed := self.overlay.find("." if path is None else path):
                return self.replacement(packed, *arguments, **named)
        if self.overlay.store.building:
            raise FileNotFoundError(errno.ENOENT, NOT_PACKED, path if path is None else str(path))
        return self.real(*arguments, **named)


def of_tempfile(module: Any) -> list[tuple[Any, str, Any]]:
    real = module._get_default_tempdir

    def directory(*candidates: Any) -> str:
        with suppress(FileNotFoundError):
            return real(*candidates)
        raise FileNotFoundError(errno.ENOENT, refusal_log.add(NO_TMP))

    return [(module, "_get_default_tempdir", directory)]


def install(store: Store) -> None:
    import _io
    import posix
    import tokenize

    overlay, real_access, real_expanduser = Overlay(store), os.access, os.path.expanduser

    def expanduser(path: Any) -> Any:
        """Without HOME, `Path.home` would raise. Packages call it to look for their settings."""
        # The original would search for the module `pwd` at each call.
        is_homeless = type(path) is str and path[:2] in ("~", "~/") and os.environ.get("HOME") is None
        expanded: Any = path if is_homeless else real_expanduser(path)
        return HOME + expanded[1:] if isinstance(expanded, str) and expanded[:2] in ("~", "~/") else expanded

    def access(path: Any, mode: int, **named: Any) -> bool:
        is_readable = not mode & os.W_OK and overlay.find(path) is not None
        return is_readable or (not store.building and real_access(path, mode, **named))

    for name in ("stat", "lstat", "listdir", "scandir"):
        patched = Patched(overlay, getattr(os, name), getattr(overlay, name))
        setattr(os, name, patched)
        setattr(posix, name, patched)
    os.readlink = Patched(overlay, os.readlink, None)
    os.access, os.path.expanduser = access, expanduser
    patched = Patched(overlay, open, overlay.open)
    for module, name in ((builtins, "open"), (io, "open"), (tokenize, "_builtin_open")):
        setattr(module, name, patched)
    io.open_code = _io.open_code = Patched(overlay, io.open_code, overlay.open_code)
