"""Handlers that use asyncio. Each gets the URL of a server that echoes bodies. awaits.toml has their outcomes."""

import asyncio
import sys
import time
from collections.abc import Awaitable

import httpx
from hourhand import Job, Permanent, handler

kept: list[object] = []


async def fail() -> None:
    raise ValueError("boom")


async def post(url: str, body: str) -> str:
    async with httpx.AsyncClient(timeout=None) as client:
        return (await client.post(url, content=body)).text


@handler
async def primitives() -> list[object]:
    order: list[object] = []
    semaphore = asyncio.Semaphore(1)

    async def step(number: int) -> None:
        async with semaphore:
            order.append(await asyncio.sleep(0.002 / number, number))

    async with asyncio.TaskGroup() as group:
        for number in (1, 2):
            group.create_task(step(number))
    order.append(await asyncio.to_thread(asyncio.run, asyncio.sleep(0, "thread")))
    for slow in (asyncio.sleep(3600), asyncio.to_thread(time.sleep, 0.02)):
        try:
            async with asyncio.timeout(0.01):
                await slow
        except TimeoutError:
            order.append("timeout")
    return [*order, *map(str, await asyncio.gather(fail(), return_exceptions=True))]


@handler
def plain(url: str) -> list[str]:
    return [asyncio.run(post(url, "a")), asyncio.new_event_loop().run_until_complete(post(url, "b"))]


@handler(timeout="10m")
async def many(url: str) -> bool:
    bodies = ["".join(map(str, range(50_000))), *map(str, range(999))]
    async with httpx.AsyncClient(timeout=None) as client:
        responses = await asyncio.gather(*(client.post(url, content=body) for body in bodies))
    return [response.text for response in responses] == bodies


@handler
async def mixed(url: str, job: Job) -> str:
    async def blocking() -> str:
        await asyncio.sleep(0)
        return job.http.post(url, body="!").text

    return "".join(await asyncio.gather(*(post(url, letter) for letter in "abcdefgh"), blocking()))


@handler(timeout="10m")
async def cancels(url: str) -> list[str]:
    """The silent requests would use up the four connections, unless a cancellation ends them."""
    answers: list[str] = []
    for letter in "ab":
        silent = [asyncio.create_task(post(f"{url}silent", "")) for _ in range(3)]
        answers += await asyncio.gather(post(url, letter))
        for task in silent:
            task.cancel()
    async with httpx.AsyncClient() as client:
        failing = client.get(f"{url}silent", timeout=0.05), client.get(url, headers={"upgrade": "x"})
        errors = await asyncio.gather(*failing, return_exceptions=True)
    return [*answers, str(isinstance(errors[0], httpx.TimeoutException)), type(errors[1]).__name__]


@handler
async def open_requests(url: str) -> None:
    async def both() -> None:
        print(await post(url, "first"), await post(url, "second"))

    asyncio.create_task(both())


@handler
async def lost_task() -> None:
    asyncio.create_task(fail())


@handler
async def kept_gather() -> None:
    kept.append(asyncio.gather(fail()))


@handler
def never_awaited() -> None:
    _ = fail()


@handler
async def dropped_by_cancellation() -> None:
    async def later(work: Awaitable[None]) -> None:
        await work

    asyncio.create_task(later(fail())).cancel()


@handler
async def unfinished() -> None:
    async def heartbeat() -> None:
        await asyncio.sleep(3600)

    asyncio.create_task(heartbeat())


@handler
async def stuck() -> None:
    await asyncio.Event().wait()


@handler
async def permanent_in_group() -> None:
    async def reject() -> None:
        raise Permanent("no such order")

    async with asyncio.TaskGroup() as group:
        group.create_task(reject())


@handler
async def lost_in_executor() -> None:
    asyncio.get_running_loop().run_in_executor(None, int, "boom")


LOOP = asyncio.new_event_loop()
if sys.platform == "wasi":
    COROUTINE = type(fail())  # Only a warning of the build.
else:
    LOOP.close()


@handler
def lost_in_top_level_loop() -> None:
    LOOP.create_task(fail())
    LOOP.run_until_complete(asyncio.sleep(0))


@handler
def executor_of_idle_loop() -> None:
    loop = asyncio.new_event_loop()
    loop.run_in_executor(None, int)
    loop.close()


@handler
async def lost_race(url: str, job: Job) -> None:
    tasks = [asyncio.create_task(post(each, "")) for each in (f"{url}silent", url)]
    await asyncio.wait(tasks, return_when=asyncio.FIRST_COMPLETED)
    # Moves the clock to just before the job's deadline, without the risk of a real timeout.
    vars(sys.modules["hourhand._host"])["now_ns"] = lambda: int((job.deadline.timestamp() - 0.01) * 1e9)
