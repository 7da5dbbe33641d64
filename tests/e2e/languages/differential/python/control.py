"""Async control flow, timers, errors, classes and the environment."""

import asyncio
import contextlib
import contextvars
import copy
import dataclasses
import enum
import functools
import io
import logging
import os
import threading
import time
import traceback
import warnings
from concurrent.futures import ThreadPoolExecutor


async def gather_all() -> object:
    async def charge(n):
        await asyncio.sleep(0.001 * n)
        return {1: "a", 3: "c"}[n]

    return [repr(result) for result in await asyncio.gather(*map(charge, (3, 2, 1)), return_exceptions=True)]


async def time_limit() -> object:
    try:
        await asyncio.wait_for(asyncio.sleep(60), 0.01)
    except asyncio.TimeoutError:
        return "late"


async def limited_concurrency() -> object:
    limit, running = asyncio.Semaphore(2), set()

    async def work(n):
        async with limit:
            running.add(n)
            busy = len(running)
            await asyncio.sleep(0.002)
            running.remove(n)
            return busy

    return max(await asyncio.gather(*map(work, range(5))))


async def queue_worker() -> object:
    queue, seen = asyncio.Queue(1), []

    async def work():
        while True:
            seen.append(await queue.get())
            queue.task_done()

    worker = asyncio.create_task(work())
    for n in range(3):
        await queue.put(n)
    await queue.join()
    worker.cancel()
    with contextlib.suppress(asyncio.CancelledError):
        await worker
    return [seen, worker.cancelled()]


async def first_mirror() -> object:
    tasks = [asyncio.create_task(asyncio.sleep(seconds, seconds)) for seconds in (60, 0.001)]
    done, pending = await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    return [[task.result() for task in done], [task.cancel() for task in pending]]


async def pages() -> object:
    async def rows():
        for page in range(3):
            yield await asyncio.sleep(0, page)

    async with contextlib.aclosing(rows()) as source:
        return [row async for row in source]


async def request_ids() -> object:
    current = contextvars.ContextVar("id", default=None)

    async def handle(n):
        current.set(n)
        await asyncio.sleep(0)
        return current.get()

    return [await asyncio.gather(handle(1), handle(2)), current.get()]


async def delayed_callback() -> object:
    event = asyncio.Event()
    asyncio.get_running_loop().call_later(0.005, event.set)
    return await event.wait()


async def blocking_call() -> object:
    return await asyncio.to_thread(sorted, [3, 1, 2])


def run_own_loop() -> object:
    return asyncio.run(asyncio.sleep(0.001, "done"))


def thread_pool() -> object:
    with ThreadPoolExecutor(3) as pool:
        return list(pool.map(abs, [-1, -2, 3]))


def background_thread() -> object:
    seen = []
    thread = threading.Thread(target=seen.append, args=[1])
    thread.start()
    thread.join()
    return seen


def elapsed() -> object:
    wall, steady = time.time(), time.perf_counter()
    time.sleep(0.02)
    return [time.time() - wall >= 0.015, time.perf_counter() - steady >= 0.015]


def chained_error() -> object:
    try:
        try:
            int("x")
        except ValueError as error:
            raise RuntimeError("bad row") from error
    except RuntimeError as error:
        return [
            repr(error.__cause__),
            traceback.format_exc().splitlines()[-1],
            traceback.extract_tb(error.__traceback__)[-1].line,
        ]


def optional_config() -> object:
    try:
        with open("no-such-settings.json") as file:
            return file.read()
    except FileNotFoundError as error:
        return [error.filename, os.path.exists("no-such-settings.json")]


def log_format() -> object:
    out, log = io.StringIO(), logging.Logger("billing", logging.INFO)
    handler = logging.StreamHandler(out)
    handler.setFormatter(logging.Formatter("%(levelname)s %(funcName)s %(message)s"))
    log.addHandler(handler)
    log.info("charged %d", 5)
    return out.getvalue()


def deprecations() -> object:
    with warnings.catch_warnings(record=True) as caught:
        warnings.simplefilter("always")
        warnings.warn("old", DeprecationWarning, stacklevel=1)
    return [str(warning.message) for warning in caught]


def invariants() -> object:
    """Checks a total."""
    try:
        assert 1 < 0, "total must be positive"
    except AssertionError as error:
        return [str(error), invariants.__doc__]


def settings() -> object:
    return [os.environ["SHOP_REGION"], int(os.getenv("BATCH_SIZE", "50")), os.path.expandvars("shop-$SHOP_REGION")]


def order_model() -> object:
    class State(str, enum.Enum):
        PAID = "paid"

    @dataclasses.dataclass(frozen=True, slots=True)
    class Order:
        state: State
        lines: list[int] = dataclasses.field(default_factory=list)

    match copy.deepcopy(Order(State("paid"))):
        case Order(state=State.PAID) as order:
            return dataclasses.asdict(order)


def cached_recursion() -> object:
    @functools.lru_cache(None)
    def ways(n):
        return 1 if n < 2 else ways(n - 1) + ways(n - 2)

    return [str(ways(300)), ways.cache_info()]
