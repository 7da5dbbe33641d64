"""A server's response."""

from datetime import datetime, timedelta, timezone
from typing import Any

from .. import _host
from .._values import from_json, instant
from ._error import HttpError

_EXCERPT_BYTES = 200
_MONTHS = ("Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec")


class Response:
    """A response with its whole body."""

    __slots__ = ("_asked", "_lines", "body", "status")

    def __init__(self, asked: str, status: int, lines: str, body: bytes) -> None:
        self.status = status
        self.body = body
        self._asked = asked
        self._lines = lines

    def __repr__(self) -> str:
        return f"<Response {self.status} of {self._asked}>"

    @property
    def is_success(self) -> bool:
        """Whether the status is 200 to 299."""
        return 200 <= self.status < 300

    @property
    def header_items(self) -> list[tuple[str, str]]:
        """All headers, also repeated ones, with names in lower case."""
        return [(name, value) for name, _, value in (line.partition(":") for line in self._lines.split("\n")) if name]

    @property
    def headers(self) -> dict[str, str]:
        """The first header of each name, with names in lower case."""
        headers: dict[str, str] = {}
        for name, value in self.header_items:
            headers.setdefault(name, value)
        return headers

    def header(self, name: str) -> str | None:
        """The first header of this name, in any case."""
        _, found, rest = f"\n{self._lines}".partition(f"\n{name.lower()}:")
        return rest.partition("\n")[0] if found else None

    @property
    def text(self) -> str:
        """The body as text. Raises HttpError unless it is UTF-8."""
        try:
            return self.body.decode()
        except UnicodeDecodeError as error:
            raise HttpError("decode", f"{self._asked}: the response is no text: {error}") from None

    def json(self) -> Any:
        """The body, read as JSON. Raises HttpError if it is something else."""
        try:
            return from_json(self.body)
        except (ValueError, RecursionError) as error:
            raise HttpError("decode", f"{self._asked}: the response is no JSON: {error}") from None

    @property
    def retry_after(self) -> timedelta | None:
        """The delay in `Retry-After`. It can be zero or decades, so pass it through `job.retry_delay`."""
        return parse_retry_after(self.header("retry-after") or "")

    def raise_for_status(self) -> "Response":
        """Raises HttpError for a status of 400 or above, with the beginning of the body. Else returns the response."""
        if self.status < 400:
            return self
        said = self.body.strip()[:_EXCERPT_BYTES].decode(errors="ignore")
        raise HttpError("status", f"{self._asked}: status {self.status}{said and ': '}{said}", self.status)

    def raise_unless_success(self) -> "Response":
        """Like `raise_for_status`, but also for a redirect: the server has not done what was asked."""
        if self.raise_for_status().is_success:
            return self
        # Without the new URL, whose path or query may be a secret.
        redirect = "a redirect that is not followed: use the URL in its Location header"
        why = "expected 200 to 299" if self.header("location") is None else redirect
        raise HttpError("status", f"{self._asked}: status {self.status}, {why}", self.status)


def parse_retry_after(text: str) -> timedelta | None:
    """Reads seconds or a date. Returns None for any other text."""
    try:
        if text.strip().isdigit():
            return timedelta(seconds=int(text)) if int(text) < 2**32 else None
        now = instant(_host.now_ns() // 1_000_000)
        return max(_date(text, now.year) - now, timedelta())
    except (ValueError, OverflowError):
        return None


def _date(text: str, this_year: int) -> datetime:
    """Reads the three forms of RFC 9110, 5.6.7."""
    match text.split():
        case [_, day, month, year, time, "GMT"] | [_, month, day, time, year]:
            full_year = int(year)
        case [_, date, time, "GMT"]:
            day, month, year = date.split("-")
            # Two digits mean a year that is at most 50 years ahead.
            full_year = this_year + 50 - (this_year + 50 - int(year)) % 100 if len(year) == 2 else 0
        case _:
            raise ValueError(text)
    hour, minute, second = map(int, time.split(":"))
    if full_year < 1970:
        raise ValueError(text)
    return datetime(full_year, _MONTHS.index(month) + 1, int(day), hour, minute, min(second, 59), tzinfo=timezone.utc)
