"""Makes local time follow the variable TZ. The C library of WASI has only UTC."""
# pyright: reportUnknownLambdaType=false, reportUnknownArgumentType=false, reportUnknownMemberType=false

import functools
import logging
import os
import re
import time
from datetime import date, datetime, timezone, tzinfo
from typing import Any

from . import patches
from .boot import PACKAGES

CONSTANTS = ("timezone", "altzone", "daylight", "tzname")
_gmtime, _real_localtime = time.gmtime, time.localtime


def zone() -> tzinfo:
    name = os.environ.get("TZ", "").removeprefix(":").rpartition("zoneinfo/")[2]
    return timezone.utc if name in ("", "UTC", "UTC0", "Etc/UTC") else _load(name)


@functools.cache
def _load(name: str) -> tzinfo:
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
    fits = fields[8] < 0 or bool(fields[8]) == bool(local.dst())
    return local.timestamp() if fits else seconds + _constant("altzone" if fields[8] else "timezone", local.year)


def _strftime(real: Any, format: str, fields: Any = None) -> str:
    fields = fields or _localtime(None)
    offset = getattr(fields, "tm_gmtoff", None) or 0
    local = {
        "%z": lambda: "{}{:02}{:02}".format("-" if offset < 0 else "+", *divmod(abs(offset) // 60, 60)),
        "%Z": lambda: getattr(fields, "tm_zone", None) or _constant("tzname")[fields[8] > 0],
        "%s": lambda: str(int(time.mktime(fields))),
    }
    return real(re.sub("%.", lambda match: local.get(match[0], match.group)(), format), fields)


def _constant(name: str, year: int | None = None) -> Any:
    if name not in CONSTANTS:
        raise AttributeError(f"module 'time' has no attribute {name!r}")
    seasons: list[Any] = [_aware(datetime(year or _gmtime().tm_year, month, 1)) for month in (1, 7)]
    winter, summer = sorted(seasons, key=lambda moment: moment.utcoffset())
    west = [-int(moment.utcoffset().total_seconds()) for moment in (winter, summer)]
    return (*west, int(west[0] != west[1]), (winter.tzname(), summer.tzname()))[CONSTANTS.index(name)]


def tzset() -> None:
    if "__getattr__" not in vars(time) and "TZ" in os.environ:
        install()


def install() -> None:
    """Also for the build, because code may keep a function, as in `from time import localtime`."""
    time.tzset = tzset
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
    for name in CONSTANTS:
        patches.replace(time, name, patches.ABSENT)
    if logging.Formatter.converter is _real_localtime:
        patches.replace(logging.Formatter, "converter", time.localtime)
