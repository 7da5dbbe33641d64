"""Records where code reads variables, the time and random numbers during the build. All jobs share such a value."""
# pyright: reportUnknownLambdaType=false, reportUnknownArgumentType=false, reportUnknownMemberType=false

import json
import opcode
import os
import random
import sys
import time
from collections.abc import Callable, Container
from datetime import datetime
from types import FrameType
from typing import Any

from . import local_time, patches
from .boot import PACKAGES, is_project_file

# A runner names it if it refuses a module of a newer SDK.
SDK_VERSION = "0.7.0"
SHARED = "during the build, so all jobs get the same value"


class NeedsJob(BaseException):
    """Stops an import that a package has put off on purpose. `except Exception` in the package doesn't catch it."""


class Reader:
    """The code that is reading: a line of the project, or else the module that is being imported."""

    def __init__(self) -> None:
        self.frames: list[FrameType] = []
        self.is_own = False
        # The caller's frame would make a cycle, and the build doesn't collect those.
        frame = sys._getframe(2)  # pyright: ignore[reportPrivateUsage]
        while frame and not self.is_own:
            self.frames.append(frame)
            self.is_own = is_project_file(frame.f_code.co_filename)
            is_import = frame.f_code.co_name == "<module>" and frame.f_code.co_filename.startswith("/")
            frame = None if is_import else frame.f_back
        self.modules = [str(frame.f_globals.get("__name__")) for frame in self.frames]
        paths = [frame.f_code.co_filename for frame in self.frames]
        packages = [path.split("/")[2].removesuffix(".py") for path in paths if path.startswith(f"{PACKAGES}/")]
        self.package = next((name for name in reversed(packages) if name not in ("hourhand", "_hourhand")), None)
        line = f"{paths[-1]}:{self.frames[-1].f_lineno}" + (f" (through {self.package})" if self.package else "")
        self.place = line if self.is_own else f"the package {self.package or self.modules[-1]}"

    def within(self, module: str, function: str) -> FrameType | None:
        calls = zip(self.modules, self.frames, strict=True)
        return next((frame for name, frame in calls if (name, frame.f_code.co_name) == (module, function)), None)


class EarlyReads:
    def __init__(self, unseeded: Container[object]) -> None:
        self.is_on = True
        self.can_wait = False  # Whether the current import can be left to the jobs.
        self.preset = set(os.environ)
        self.assigned: set[str] = set()  # As in CPython, these variables override those of the job.
        self.variables: dict[tuple[str, bool], object] = {}
        self.warnings: dict[str, str | None] = {}  # With the package that makes it needless by handling forks.
        self.refusal: str | None = None  # Fails the build at its end, because code may catch an exception.
        self.fork_safe: set[str | None] = {"openai", "opentelemetry"}  # Their random keys stay in the process.
        self.watch(type(os.environ), "__getitem__", self.one_variable)
        self.watch(type(os.environ), "__iter__", self.all_variables)
        self.watch(type(os.environ), "__setitem__", self.assignment)
        self.watch(local_time, "zone", self.zone, lambda: not ("TZ" in self.assigned or ("TZ", True) in self.variables))
        self.watch(time, "time time_ns", self.clock)
        self.watch(time, "gmtime", self.clock, lambda seconds=None: seconds is None)
        self.watch(datetime, "now utcnow", self.clock)
        self.watch(os, "urandom", self.chance)
        self.watch(random, "_urandom", self.chance)
        self.watch(random, "random getrandbits", self.chance, lambda *_: vars(random)["_inst"] in unseeded)
        self.watch(random.Random, "random getrandbits", self.chance, lambda generator, *_: generator in unseeded)
        self.watch(os, "getpid register_at_fork", lambda reader: self.fork_safe.add(reader.package))

    def watch(self, owner: object, names: str, note: Callable[..., None], when: Any = None) -> None:
        for name in names.split():

            def watched(real: Any, *arguments: Any, **named: Any) -> Any:
                if self.is_on and (not when or when(*arguments)):
                    reader = Reader()
                    # A log record has the time and the process id, and no job uses them.
                    if not reader.within("logging", "_log"):
                        note(reader, *arguments)
                return real(*arguments, **named)

            patches.wrap(owner, name, watched)

    def leave_to_jobs(self, reader: Reader) -> None:
        if self.can_wait and reader.package:
            raise NeedsJob

    def record(self, reader: Reader, name: str, warn_only: bool, any_case: bool = False) -> None:
        self.leave_to_jobs(reader)
        entry = {"name": name, "place": reader.place, "warn_only": warn_only, "any_case": any_case}
        self.variables.setdefault((name, warn_only), entry)
        if not warn_only and reader.package in (None, "pydantic"):
            one = f"the variable {name} during the build, where it is not set. Read it"
            what = "all variables during the build, where none is set. Read them" if name == "*" else one
            self.warnings[f"{reader.place} reads {what} inside a handler"] = None

    def one_variable(self, reader: Reader, _: object, key: str | bytes) -> None:
        name = os.fsdecode(key)
        if (call := reader.within("os", "setdefault")) and (caller := call.f_back):
            # It is no read if the next instruction, after the zeros of a cache, drops the result.
            if caller.f_code.co_code[caller.f_lasti + 2 :].lstrip(b"\0")[0] == opcode.opmap["POP_TOP"]:
                return
        is_part_of_copy = reader.within("collections.abc", "__iter__")
        if not (is_part_of_copy or name in self.assigned | self.preset):
            # Each new event loop reads this variable.
            self.record(reader, name, warn_only=not reader.is_own or name == "PYTHONASYNCIODEBUG")

    def zone(self, reader: Reader) -> None:
        if reader.is_own and "_strptime" not in reader.modules:
            self.record(reader, "TZ", warn_only=True)

    def all_variables(self, reader: Reader, _: object) -> None:
        if frame := reader.within("pydantic.env_settings", "__call__"):
            # BaseSettings copies all variables, but uses only those of its fields.
            nested = frame.f_locals["self"].env_nested_delimiter
            for field in frame.f_locals["settings"].__fields__.values():
                for name in sorted({*map(str.upper, field.field_info.extra["env_names"])} - self.assigned):
                    pattern = f"{name}*" if nested and field.is_complex() else name
                    self.record(reader, pattern, warn_only=not reader.is_own, any_case=True)
        # HTTP clients look for a proxy, but the runner sends their requests.
        elif not reader.within("urllib.request", "getproxies_environment"):
            self.record(reader, "*", warn_only=not reader.is_own or bool(reader.package))

    def assignment(self, reader: Reader, _: object, key: str | bytes, value: object) -> None:
        if not reader.within("os", "setdefault"):
            self.assigned.add(os.fsdecode(key))

    def clock(self, reader: Reader, *_: object) -> None:
        self.leave_to_jobs(reader)
        if reader.is_own:
            self.warnings[f"{reader.place} reads the time {SHARED}. Read it inside a handler"] = None

    def chance(self, reader: Reader, *_: object) -> None:
        self.leave_to_jobs(reader)
        text = f"{reader.place} draws random numbers {SHARED}"
        if reader.is_own and not reader.package:
            self.refusal = self.refusal or f"{text}. Draw them inside a handler"
        elif reader.is_own:
            self.warnings[f"{text}. Draw them inside a handler"] = None
        elif reader.package:
            self.warnings[f"{text}. Don't rely on it for unique ids or keys"] = reader.package

    def finish(self) -> None:
        """Prints the warnings. After an error, they often name its cause."""
        self.is_on = False
        self.assigned &= set(os.environ)
        for text, package in self.warnings.items():
            if not package or package not in self.fork_safe:
                print(f"warning: {text}", file=sys.__stderr__)

    def added_to(self, declarations: str) -> str:
        """The first handler lists the SDK's version and the variables for the runner."""
        reads = json.dumps([*self.variables.values()])
        return f'{{"sdk_version":"{SDK_VERSION}","early_env":{reads},{declarations[1:]}'
