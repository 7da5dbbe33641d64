"""Spares well-known libraries work that each job would repeat. The results stay the same."""

import functools
import os
import sys
from typing import Any


def _with_fast_queue(pool: Any) -> object:
    """Each new pool fills a queue, under a lock that no other thread can hold."""
    standard: Any = sys.modules["queue"].LifoQueue

    class LifoQueue(standard):
        def put(self, item: object, block: bool = True, timeout: float | None = None) -> None:
            if len(self.queue) >= self.maxsize:
                return standard.put(self, item, block, timeout)
            self.queue.append(item)

        def get(self, block: bool = True, timeout: float | None = None) -> object:
            return self.queue.pop() if self.queue else standard.get(self, block, timeout)

    pool.__base__.QueueCls = LifoQueue
    return pool


def _cached_union(union: Any) -> object:
    """Stripe 17 builds a `Union` for each field of a response, only for a cast. Python caches those before 3.14."""
    if not getattr(sys.modules["stripe"], "VERSION", "").startswith("17."):
        return union
    return type("Union", (), {"__class_getitem__": functools.cache(union.__class_getitem__)})


def _only_with_home(directory: Any) -> object:
    """Stripe would try to create each level of a directory that can't exist."""
    return lambda: directory() if "HOME" in os.environ or "XDG_CONFIG_HOME" in os.environ else None


def _wrapping(name: str, wrap: Any) -> Any:
    def patches(module: Any) -> list[tuple[Any, str, Any]]:
        return [(module, name, wrap(getattr(module, name)))] if hasattr(module, name) else []

    return patches


PATCHES = {
    # It parses the URL of a request eight times.
    "requests.compat": _wrapping("urlparse", functools.lru_cache(typed=True)),
    "stripe._stripe_object": _wrapping("Union", _cached_union),
    "stripe._telemetry_id": _wrapping("get_config_dir", _only_with_home),
    "urllib3": _wrapping("HTTPConnectionPool", _with_fast_queue),
}
