"""Dates and time zones."""

import calendar
import time
from datetime import date, datetime, timedelta, timezone
from email.utils import format_datetime, parsedate_to_datetime
from zoneinfo import ZoneInfo, ZoneInfoNotFoundError, available_timezones

AT = datetime(2024, 3, 10, 7, 30, 5, 123000, timezone.utc)


def iso_dates() -> object:
    return [AT.isoformat(timespec="milliseconds"), datetime.fromisoformat("2024-02-29T10:00:00+05:30").timestamp()]


def date_texts() -> object:
    return [AT.strftime(form) for form in ("%A, %B %d, %Y", "%I:%M %p %Z", "%c", "%x %X", "%G-W%V %j", "%F %T%z")]


def unpadded_dates() -> object:
    return [AT.strftime(form) for form in ("%-m/%-d/%y", "%-I:%M%P", "%e %b", "%l:%M", "%k", "%^b", "%s")]


def parse_dates() -> object:
    return [
        str(datetime.strptime("05/Mar/2024:14:00:00 -0500", "%d/%b/%Y:%H:%M:%S %z")),
        str(datetime.strptime("3/5/24 2:30 PM", "%m/%d/%y %I:%M %p")),
    ]


def customer_times() -> object:
    return [
        AT.astimezone(ZoneInfo(zone)).strftime("%F %R %Z")
        for zone in ("America/New_York", "Asia/Kolkata", "Australia/Sydney")
    ]


def repeated_hour() -> object:
    return [datetime(2024, 11, 3, 1, 30, tzinfo=ZoneInfo("US/Eastern"), fold=fold).isoformat() for fold in (0, 1)]


def valid_zones() -> object:
    try:
        return ZoneInfo("Mars/Olympus").key
    except ZoneInfoNotFoundError:
        return "Europe/Paris" in available_timezones()


def month_ends() -> object:
    return [calendar.monthrange(2024, 2), calendar.month_name[2], calendar.monthcalendar(2024, 2)[0]]


def business_days() -> object:
    return [sum((date(2024, 12, 1) + timedelta(n)).weekday() < 5 for n in range(31)), date(2024, 12, 30).isocalendar()]


def durations() -> object:
    return [str(timedelta(seconds=100000.5)), str(-timedelta(hours=1)), timedelta(days=1) / timedelta(minutes=7)]


def header_dates() -> object:
    return [format_datetime(AT, usegmt=True), parsedate_to_datetime("Tue, 05 Mar 2024 14:00:00 -0500").isoformat()]


def epochs() -> object:
    return [
        str(datetime.fromtimestamp(4102444800)),
        time.gmtime(-1),
        time.mktime((2024, 1, 1, 0, 0, 0, 0, 0, -1)),
        AT.astimezone().tzname(),
    ]


def odd_directives() -> object:
    return [AT.strftime(form) for form in ("%-l%#p %%P é", "%Q %Y", "%d 100%", "%0k %^A", "")]
