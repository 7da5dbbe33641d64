"""Makes local time follow the variable TZ. The C library of WASI has only UTC."""
# pyright: reportUnknownLambdaType=false, reportUnknownArgumentType=false, reportUnknownMemberType=false

import functools
import logging
import os
import re
import sys
import time
from datetime import date, datetime, timezone, tzinfo
from typing import Any

from . import patches
from .boot import PACKAGES

CONSTANTS = ("timezone", "altzone", "daylight", "tzname")
_LOCAL_DIRECTIVE = re.compile("%[%szZ]")
_gmtime, _real_localtime = time.gmtime, time.localtime


def _unwatched_zone() -> tzinfo:
    """`os.environ.get` is slow for a loop over dates, above all during the build."""
    return _load(vars(os.environ)["_data"].get(b"TZ", b""))


zone = _unwatched_zone  # The build records the calls under this name.


@functools.cache
def _load(variable: bytes) -> tzinfo:
    name = os.fsdecode(variable).removeprefix(":").rpartition("zoneinfo/")[2]
    if name.lower() in ("", "utc", "utc0", "etc/utc", "/etc/localtime"):
        return timezone.utc
    import zoneinfo

    try:
        # `ZoneInfo(name)` would import `importlib.resources` in each job.
        with open(f"{PACKAGES}/tzdata/zoneinfo/{name}", "rb") as file:
            return zoneinfo.ZoneInfo.from_file(file, name)
    except (ValueError, OSError):
        raise RuntimeError(f"the variable TZ: expected a time zone such as Europe/Berlin, got {name!r}") from None


def _aware(moment: datetime) -> datetime:
    return moment.replace(tzinfo=zone()) if moment.tzinfo is None else moment


def _in_zone(real: Any, *arguments: object, tz: tzinfo | None) -> datetime:
    return real(*arguments, tz) if tz else real(*arguments, zone()).replace(tzinfo=None)


def _astimezone(real: Any, self: datetime, tz: tzinfo | None = None) -> datetime:
    if tz and self.tzinfo:
        return real(self, tz)
    local = real(real(_aware(self), timezone.utc), tz or zone())
    return local if tz else real(local, timezone(local.utcoffset(), local.tzname()))


def _localtime(_: object, seconds: float | None = None) -> time.struct_time:
    local: Any = datetime.fromtimestamp((time.time() if seconds is None else seconds) // 1, zone())
    offset = int(local.utcoffset().total_seconds())
    return time.struct_time((*local.timetuple()[:8], int(bool(local.dst())), local.tzname(), offset))


def _mktime(real: Any, fields: tuple[int, ...]) -> float:
    seconds = real((*fields[:8], 0))
    local = datetime.fromtimestamp(seconds, timezone.utc).replace(tzinfo=zone())
    is_dst = fields[8]
    if is_dst < 0 or bool(is_dst) == bool(local.dst()):
        return local.timestamp()
    return seconds + _constants(zone(), local.year)["altzone" if is_dst else "timezone"]


def _strftime(real: Any, format: str, fields: Any = None) -> str:
    fields = fields or _localtime(None)
    return real(_LOCAL_DIRECTIVE.sub(lambda match: _expand(match[0], fields), format), fields)


def _expand(directive: str, fields: Any) -> str:
    is_dst = fields[8]
    if directive == "%%":
        return directive
    if directive == "%s":
        return str(int(time.mktime(fields)))
    if is_dst < 0:
        return ""
    if directive == "%Z":
        return getattr(fields, "tm_zone", None) or _constant("tzname")[is_dst > 0]
    offset = getattr(fields, "tm_gmtoff", None) or 0
    hours, minutes = divmod(abs(offset) // 60, 60)
    return f"{'-' if offset < 0 else '+'}{hours:02}{minutes:02}"


def _constant(name: str) -> Any:
    if name not in CONSTANTS:
        raise AttributeError(f"module 'time' has no attribute {name!r}")
    # Each `strptime` looks at the constants, but only to check its cache.
    caller = sys._getframe(1).f_globals.get("__name__")  # pyright: ignore[reportPrivateUsage]
    return _constants(_unwatched_zone() if caller == "_strptime" else zone(), _this_year())[name]


@functools.cache
def _this_year() -> int:
    return _gmtime().tm_year


@functools.cache
def _constants(local: tzinfo, year: int) -> dict[str, Any]:
    seasons: list[Any] = [datetime(year, month, 1, tzinfo=local) for month in (1, 7)]
    winter, summer = sorted(seasons, key=lambda moment: moment.utcoffset())
    return {
        "timezone": -int(winter.utcoffset().total_seconds()),
        "altzone": -int(summer.utcoffset().total_seconds()),
        "daylight": int(winter.utcoffset() != summer.utcoffset()),
        "tzname": (winter.tzname(), summer.tzname()),
    }


def tzset() -> None:
    if "__getattr__" not in vars(time) and "TZ" in os.environ:
        install()


def install() -> None:
    """Also for the build, because code may keep a function, as in `from time import localtime`."""
    time.tzset = tzset
    _this_year.cache_clear()
    patches.wrap(datetime, "now", lambda real, cls, tz=None: _in_zone(real, cls, tz=tz))
    patches.wrap(datetime, "fromtimestamp", lambda real, cls, timestamp, tz=None: _in_zone(real, cls, timestamp, tz=tz))
    patches.wrap(datetime, "astimezone", _astimezone)
    patches.wrap(datetime, "timestamp", lambda real, self: real(_aware(self)))
    patches.wrap(date, "today", lambda _, cls: cls.fromtimestamp(time.time()))
    patches.wrap(date, "fromtimestamp", lambda _, cls, seconds: cls(*_localtime(None, seconds)[:3]))
    patches.wrap(time, "localtime", _localtime)
    patches.wrap(time, "mktime", _mktime)
    patches.wrap(time, "strftime", _strftime)
    patches.wrap(time, "asctime", lambda real, fields=None: real(fields or _localtime(None)))
    patches.wrap(time, "ctime", lambda _, seconds=None: time.asctime(_localtime(None, seconds)))
    patches.replace(time, "__getattr__", _constant)
    patches.replace(time, "__all__", [name for name in vars(time) if not name.startswith("_")])
    for name in CONSTANTS:
        patches.replace(time, name, patches.ABSENT)
    if logging.Formatter.converter is _real_localtime:
        patches.replace(logging.Formatter, "converter", time.localtime)
