"""Makes `requests`, `urllib3`, `httpx`, `urllib.request`, `http.client` and `asyncio` work through the runner.

Only the step that would use a socket is replaced. Redirects, cookies, retries and encodings stay the libraries' own.
"""

import sys
from collections.abc import Callable, Generator, Sequence
from contextlib import contextmanager
from importlib.machinery import ModuleSpec
from types import ModuleType
from typing import Any

from .. import _unawaited
from . import _ssl, _transports

Patches = Callable[[Any], list[_transports.Patch]]

_LIBRARIES: dict[str, Patches] = {
    "asyncio": _unawaited.of_asyncio,
    "warnings": _unawaited.of_warnings,
    "http.client": _transports.of_http_client,
    "urllib3.connectionpool": _transports.of_urllib3,
    "requests.adapters": _transports.of_requests,
    "httpx": _transports.of_httpx,
    "httpx2": _transports.of_httpx,
}


def install(others: dict[str, Patches] | None = None) -> None:
    """For a module, whose Python has no `ssl`. Call it before the handlers are imported."""
    sys.modules["ssl"] = _ssl
    _Patcher(
        _LIBRARIES | (others or {}) | dict.fromkeys(("httpx", "httpx2"), _transports.of_httpx_without_pool)
    ).start()


@contextmanager
def active() -> Generator[None]:
    """For a test: the libraries are as before when the block ends."""
    patcher = _Patcher(_LIBRARIES)
    try:
        patcher.start()
        yield
    finally:
        patcher.stop()


class _Patcher:
    """Patches the libraries that are imported already, and the others as soon as they are."""

    def __init__(self, libraries: dict[str, Patches]) -> None:
        self._libraries = libraries
        self._originals: list[_transports.Patch] = []

    def start(self) -> None:
        sys.meta_path.insert(0, self)
        for name in self._libraries.keys() & sys.modules.keys():
            self.patch(sys.modules[name])

    def stop(self) -> None:
        sys.meta_path.remove(self)
        for owner, name, original in reversed(self._originals):
            setattr(owner, name, original)

    def patch(self, module: ModuleType) -> None:
        for owner, name, replacement in self._libraries[module.__name__](module):
            self._originals.append((owner, name, getattr(owner, name)))
            setattr(owner, name, replacement)

    def find_spec(self, name: str, path: Sequence[str] | None, target: ModuleType | None = None) -> ModuleSpec | None:
        if name in self._libraries:
            for finder in sys.meta_path[sys.meta_path.index(self) + 1 :]:
                if spec := finder.find_spec(name, path, target):
                    spec.loader = _PatchingLoader(spec.loader, self)  # pyright: ignore[reportAttributeAccessIssue]
                    return spec
        return None


class _PatchingLoader:
    def __init__(self, loader: Any, patcher: _Patcher) -> None:
        self._loader = loader
        self._patcher = patcher

    def __getattr__(self, name: str) -> Any:
        return getattr(self._loader, name)

    def exec_module(self, module: Any) -> None:
        module.__loader__ = module.__spec__.loader = self._loader
        self._loader.exec_module(module)
        self._patcher.patch(module)
