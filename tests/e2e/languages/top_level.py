"""Code that runs during the build. The comment of a line has the warning that the build must print for it."""

import asyncio
import atexit
import concurrent.futures.thread
import contextlib
import contextvars
import io
import json
import logging
import os
import random
import sys
import time
import urllib.request
import weakref
from datetime import date, datetime, timezone
from time import localtime

import bson
import dns.message
import pydantic
import requests
import stripe
import urllib3
from hourhand import handler


class Settings(pydantic.BaseSettings):
    shop_url: str = ""


atexit.register(int)  # uses atexit, whose hooks
MODE = os.getenv("MODE", "test")  # reads the variable MODE
IS_DRY = "DRY" in os.environ  # reads the variable DRY
RAW = os.environb.get(b"RAW")  # reads the variable RAW
USED = os.environ.setdefault("USED", "code")  # reads the variable USED
SETTINGS = Settings()  # (through pydantic) reads the variable SHOP_URL
STARTED = time.time()  # reads the time
NOW = datetime.now(timezone.utc)  # reads the time
TODAY = date.today()  # reads the time


def swallow_refusal() -> None:
    with contextlib.suppress(OSError):
        adapter = requests.adapters.HTTPAdapter()
        adapter.cert_verify(adapter, "", True, "absent.pem")  # made a call that the sandbox


swallow_refusal()
ENVIRONMENT = os.environ
os.environ.setdefault("DEFAULT", "code")
os.environ["ASSIGNED"] = "code"
HARMLESS = os.environ["ASSIGNED"], random.Random(7).random(), time.monotonic(), time.gmtime(0), requests.Session()
random.seed(7)
ALSO_HARMLESS = random.random(), asyncio.run(asyncio.to_thread(int))
assert (time.time.__name__, datetime.now.__name__) == ("time", "now")
exec("from time import *; altzone", {})
logging.info("loaded %s", concurrent.futures.thread.__name__)
HOOKS: list[str] = []
os.register_at_fork(before=lambda: HOOKS.append("before"), after_in_child=lambda: HOOKS.append("child"))


@handler
def forked() -> dict[str, object]:
    assert "dns.update" not in sys.modules, "the module has kept the lazy import of the next line"
    dns.message._maybe_import_update()
    swallow_refusal()
    swallow_refusal()
    variables = [ENVIRONMENT.get(name) for name in ("LATE", "DEFAULT", "ASSIGNED")]
    return {"id": str(bson.ObjectId())[8:], "same": [os.getpid() == os.getpid(), HOOKS, variables]}


SEEN: list[object] = []
LINES = io.StringIO()
STRIPE = stripe.StripeClient("key").v1.refunds
stripe.log = "debug"
logging.getLogger("urllib3").setLevel(logging.DEBUG)
logging.getLogger("urllib3").addHandler(logging.StreamHandler(LINES))
logging.getLogger("stripe").addFilter(SEEN.append)
urllib.request.OpenerDirector.open = lambda *_: SEEN.append("the patch ran")


async def task_number() -> int:
    return int(asyncio.current_task().get_name().removeprefix("Task-"))


TASKS = asyncio.run(task_number()), asyncio.run(task_number())
# Finalizers call these, and no exception leaves a finalizer.
asyncio.BaseEventLoop.close = urllib3.connection.HTTPConnection.close = lambda self: SEEN.append(type(self))


@handler
def warmed_up() -> dict[str, object]:
    functions = asyncio.gather, requests.Response.json, stripe.StripeObject._refresh_from
    traces = [*SEEN, *LINES.getvalue().splitlines(), stripe.default_http_client, stripe._telemetry_id._loaded]
    traces += [variable.name for variable in contextvars.copy_context() if "stripe" in variable.name]
    assert asyncio.run(task_number()) - TASKS[1] == TASKS[1] - TASKS[0]
    logging.getLogger("urllib3").debug("of the job")
    return {
        "warm": [*map(sys._is_immortal, functions), "stripe._refund" in sys.modules],
        "traces": [repr(trace) for trace in traces if trace],
        "log": LINES.getvalue(),
    }


class Mortal:
    def __init__(self, name: str) -> None:
        self.name = name

    def __del__(self) -> None:
        SEEN.append(self.name)


def generator():
    try:
        yield
    finally:
        SEEN.append("generator")


def closure(value: object):
    return lambda: value


OWNERS = [generator(), ({"key": Mortal("nested")},), closure(Mortal("closure")), requests.Session(), []]
next(OWNERS[0])
weakref.finalize(OWNERS[3], SEEN.append, "session")
LARGE = bytes(1 << 16)


@handler
def finalized() -> list[object]:
    assert not sys._is_immortal(LARGE)
    OWNERS[-1].append(Mortal("of the job"))
    while OWNERS:
        del OWNERS[0]
    return SEEN


def local_forms(seconds: float) -> str:
    naive, fields = datetime.fromtimestamp(seconds), localtime(seconds)
    record = logging.makeLogRecord({"created": seconds, "msecs": 0})
    dates = naive, naive.timestamp(), naive.astimezone(), naive.astimezone(timezone.utc), date.fromtimestamp(seconds)
    texts = time.ctime(seconds), time.strftime("%H %z %Z %%z", fields), logging.Formatter().formatTime(record)
    return repr((dates, texts, fields, time.mktime(fields), time.strftime("%z%Z", naive.timetuple())))


@handler
def local_times() -> list[object]:
    hours_off = round((datetime.now().timestamp() - time.time()) / 3600)
    # Winter, summer, and both times that it is 02:30 in Berlin on 25 October 2026.
    forms = [local_forms(seconds) for seconds in (1767310200.5, 1782945000, 1792888200, 1792891800)]
    return [*forms, hours_off, time.tzname, time.timezone, time.altzone, time.daylight]


if __name__ == "__main__":
    print(json.dumps(local_times()))
