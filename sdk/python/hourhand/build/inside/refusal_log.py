"""Logs each refused call once. A library may catch the exception, and drop its work without a message."""

import sys

from .boot import call_stack, is_project_file, used_package

# These modules of the standard library try programs and the network, and have an answer without them.
PROBING_MODULES = ("platform", "uuid")


class RefusalLog:
    def __init__(self) -> None:
        self.is_building = True
        self.project_imports: set[str] = set()
        self.warnings: dict[tuple[str | None, str], str] = {}
        """The warnings of the build, or of this job, by package and reason. The build prints its own at its end."""

    def calling_package(self) -> str | None:
        return used_package((frame.f_code.co_filename for frame in call_stack()), self.project_imports)

    def add(self, reason: str) -> str:
        """Returns the reason, as the text for the exception."""
        package = self.calling_package()
        is_probe = any(frame.f_globals.get("__name__") in PROBING_MODULES for frame in call_stack())
        if is_probe or (package, reason) in self.warnings:
            return reason

        own = next((frame for frame in call_stack() if is_project_file(frame.f_code.co_filename)), None)
        place = f"{own.f_code.co_filename}:{own.f_lineno}" if own else "the code"
        through = f" (through {package})" if package else ""
        warning = f"{place}{through} made a call that the sandbox refused: {reason}"
        self.warnings[package, reason] = warning

        if not self.is_building:
            # Not through `logging`: a project can silence that, and error trackers hook into it.
            sys.modules["hourhand._log"].log.warning(warning)
        return reason

    def end_build(self) -> None:
        """Each job starts without warnings, so it also logs a refusal that the build has printed."""
        self.is_building = False
        self.warnings.clear()


refusal_log = RefusalLog()
