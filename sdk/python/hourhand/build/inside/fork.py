"""To a package, each job is a forked child of the build: it has a new process id, and runs the hooks for a fork."""

import _thread
import functools
import os
import traceback
from collections.abc import Callable
from typing import Any

from . import patches
from .boot import Store

Hook = Callable[[], object]
before_hooks: list[Hook] = []
child_hooks: list[Hook] = []


def register_at_fork(*, before: Any = None, after_in_child: Any = None, after_in_parent: Any = None) -> None:
    """The parent ends with the snapshot, so its hook never runs."""
    if before:
        before_hooks.insert(0, before)
    if after_in_child:
        child_hooks.append(after_in_child)


def run(hooks: list[Hook]) -> None:
    """As in CPython, the error of a hook is only printed."""
    for hook in hooks[:]:
        try:
            hook()
        except Exception:
            traceback.print_exc()


def _unlock(lock: Any) -> None:
    while lock.locked():
        lock.release()


def install(store: Store) -> None:
    of_build = os.getpid()
    # A replay draws the same bytes. Linux has ids below 2^22.
    of_job = functools.cache(lambda: of_build + 1 + int.from_bytes(os.urandom(4), "little") % 4_000_000)
    os.__dict__.update(register_at_fork=register_at_fork, getpid=lambda: of_build if store.building else of_job())
    # `concurrent.futures` expects this method wherever `register_at_fork` exists.
    for kind in (_thread.LockType, _thread.RLock):
        patches.assign(kind, "_at_fork_reinit", _unlock)
