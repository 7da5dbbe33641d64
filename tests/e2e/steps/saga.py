"""The part of guest-examples/fixtures/saga that the acceptance cases use, and the cases of python.rs."""

import asyncio
import time
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from hourhand import Job, Permanent, StepFailed, handler


def take_all(actions: list[dict[str, Any]], job: Job) -> list[object]:
    values: list[object] = []
    for action in actions:
        for _ in range(action.get("times", 1)):
            try:
                values.append(job.step(action["step"], partial(work, action, job), catch="catch" in action))
            except BaseException as error:
                if not isinstance(error, StepFailed):
                    return ["an exception has left its step"]
                values += [{"failed": str(error)}, *take_all(action["catch"], job)]
    return values


def work(action: dict[str, Any], job: Job) -> object:
    names = {"id": job.id, "attempt": job.attempt, "key": job.step_key}
    print(action.get("log", ""), end="")
    if "sql" in action:
        job.sql("shop").execute(action["sql"].format_map(names))
    if "get" in action:
        job.http.get(action["get"]).raise_unless_success()
    if "enqueue" in action:
        job.enqueue(action["enqueue"]["kind"])
    if "nap_ms" in action:
        time.sleep(action["nap_ms"] / 1000)
    if "fail_for_good" in action:
        raise Permanent("as it was told")
    assert job.attempt > action.get("fail", 0) and "panic" not in action, "as it was told"
    return action["value"].format_map(names) if "value" in action else None


async def gathered(job: Job, get: Callable[[], int]) -> None:
    async def one(name: str) -> int:
        return job.step(name, get)

    await asyncio.gather(one("a"), one("b"))


def whole(job: Job, get: Callable[[], int]) -> object:
    async def leave_work() -> dict[str, Decimal]:
        await asyncio.to_thread(get)
        asyncio.create_task(asyncio.to_thread(job.send, "saga", job.id, "early"))
        return {"price": Decimal("9.90")}

    row = job.step("leave work", leave_work)
    paid = job.wait_for("paid", timeout="1h")
    job.sleep("rest", "1ms")
    events = [paid, job.wait_for("early", timeout="1h"), job.wait_for("never", timeout="1ms")]
    return [row["price"] * 2, events, job.call("halves", "errand", [4, 1], timeout="1h", limit_key="k")]


# By the job's id.
CASES: dict[str, Callable[[Job, Callable[[], int]], object]] = {
    "outside": lambda job, get: get(),
    "nested": lambda job, get: job.step("a", lambda: job.step("b", get), catch=True),
    "gather": lambda job, get: asyncio.run(gathered(job, get)),
    "unawaited": lambda job, get: job.step("a", lambda: bool(gathered(job, get))),
    "tuple": lambda job, get: job.step("a", lambda: (1, 2)),
    "whole": whole,
}


@handler(steps=True)
def saga(payload: list[dict[str, Any]] | str, job: Job) -> object:
    if isinstance(payload, list):
        return take_all(payload, job)
    try:
        return CASES[job.id](job, lambda: job.http.get(payload).status)
    except BaseException as error:
        return f"caught {error!r}"


@handler
def errand(number: int, job: Job) -> int:
    if number % 2:
        job.sleep("undeclared", 1)
    return number // 2
