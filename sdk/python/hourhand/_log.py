"""The job's log, and the ways of `print` and `logging` into it."""

import io
import logging
from typing import TYPE_CHECKING

from . import _host
from ._values import printable

if TYPE_CHECKING:
    from _typeshed import ReadableBuffer


def _write(level: str, message: object) -> None:
    _host.host.log(_host.host.Level[level], printable(message))


class Log:
    """Adds lines to the log of the running job, which `hourhand job logs ID` prints."""

    def error(self, message: object) -> None:
        _write("ERROR", message)

    def warning(self, message: object) -> None:
        _write("WARN", message)

    def info(self, message: object) -> None:
        _write("INFO", message)

    def debug(self, message: object) -> None:
        _write("DEBUG", message)

    def trace(self, message: object) -> None:
        _write("TRACE", message)


log = Log()


class _Lines(io.RawIOBase):
    """A stream into the log. It never splits a write: the runner would not find a secret of several lines."""

    name = "<log>"

    def __init__(self) -> None:
        self.rest = bytearray()

    def writable(self) -> bool:
        return True

    def write(self, data: "ReadableBuffer", /) -> int:
        piece = bytes(data)
        self.rest += piece
        if piece.endswith(b"\n"):
            lines, self.rest = self.rest, bytearray()
            # The runner adds the last newline.
            log.info(lines[:-1].decode(errors="replace"))
        return len(piece)

    def flush(self) -> None:
        """Logs what was printed without a newline."""
        if self.rest:
            self.write(b"\n")

    def close(self) -> None:
        """The log stays open."""


_lines = _Lines()
output = io.TextIOWrapper(_lines, "utf-8", "backslashreplace", write_through=True)
"""Takes the place of stdout and stderr."""
end_line = _lines.flush


class Records(logging.Handler):
    """Passes the records of `logging` to the log, with their levels."""

    def emit(self, record: logging.LogRecord) -> None:
        level = ("TRACE", "DEBUG", "INFO", "WARN", "ERROR")[min(record.levelno // 10, 4)]
        try:
            _write(level, self.format(record))
        except Exception:
            self.handleError(record)


def attach_records() -> None:
    """Replaces the handler that `logging.basicConfig` may have added, and keeps its format."""
    records = Records()
    for handler in list(logging.root.handlers):
        if getattr(handler, "stream", None) is output:
            logging.root.removeHandler(handler)
            records.setFormatter(handler.formatter)
            records.setLevel(handler.level)
    logging.root.addHandler(records)
