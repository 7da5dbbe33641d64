"""The part of guest-examples/fixtures/saga that the acceptance cases use, and the cases of python.rs."""

import asyncio
import os
import time
from collections.abc import Callable
from decimal import Decimal
from functools import partial
from typing import Any

from hourhand import Job, Permanent, StepFailed, handler

Action = dict[str, Any]
# The value of an action, and the actions that follow from it.
Taken = tuple[object, list[Action]]


def take_all(actions: list[Action], job: Job) -> list[object]:
    values: list[object] = []
    for action in filter(is_enabled, actions):
        for _ in range(action.get("times", 1)):
            value, branch = take(action, job)
            values.append(value)
            values.extend(take_all(branch, job))
    return values


def is_enabled(action: Action) -> bool:
    if "if_env" in action and action["if_env"] not in os.environ:
        return False
    return "unless_env" not in action or action["unless_env"] not in os.environ


def take(action: Action, job: Job) -> Taken:
    duration = f"{action.get('ms', 3_600_000)}ms"
    if "step" in action:
        return take_step(action, job)
    if "sleep" in action:
        return job.sleep(action["sleep"], duration), []
    if "wait" in action:
        event = wait(action, job, duration)
        return event, action.get("else" if event is None else "then", [])
    if "changed" in action:
        is_changed = job.changed(action["changed"])
        return is_changed, action.get("then" if is_changed else "else", [])
    if "call" in action:
        return call(action, job, duration), []
    return work(action, job), []


def take_step(action: Action, job: Job) -> Taken:
    try:
        return job.step(action["step"], partial(work, action, job), catch="catch" in action), []
    except StepFailed as failed:
        if action.get("rethrow"):
            raise

        value: dict[str, object] = {"failed": str(failed)}
        if action.get("details"):
            value.update(step=failed.step, reason=failed.reason, refused=failed.refused)
        return value, action["catch"]
    except BaseException:
        return "an exception has left its step", []


def wait(action: Action, job: Job, timeout: str) -> object:
    if "or" not in action:
        return job.wait_for(action["wait"], timeout=timeout)

    event = job.wait_for([action["wait"], *action["or"]], timeout=timeout)
    return None if event is None else event._asdict()


def call(action: Action, job: Job, timeout: str) -> object:
    """All children have the kind and the queue of the first."""
    children = action.get("children", [])
    first = children[0] if children else {}
    payloads = [child.get("payload") for child in children]
    answers = job.call(action["call"], first.get("kind", "errand"), payloads, timeout=timeout, queue=first.get("queue"))

    errors = [answer["error"] for answer in answers if "error" in answer]
    if errors and action.get("rethrow"):
        raise Permanent(errors[0])
    return answers


def work(action: Action, job: Job) -> object:
    print(filled(action.get("log", ""), job), end="")
    if "sql" in action:
        job.sql("shop").execute(filled(action["sql"], job))
    if "get" in action:
        job.http.get(filled(action["get"], job)).raise_unless_success()
    if "enqueue" in action:
        enqueue(action["enqueue"], job)
    if "send" in action:
        send(action["send"], job)
    take_all(action.get("inside", []), job)

    if "nap_ms" in action:
        time.sleep(action["nap_ms"] / 1000)
    assert job.attempt > action.get("fail", 0) and "panic" not in action, "as it was told"
    if "fail_for_good" in action:
        raise Permanent("as it was told")
    return filled(action.get("value"), job)


def enqueue(new: dict[str, Any], job: Job) -> None:
    id = filled(new.get("id"), job)
    job.enqueue(new.get("kind", "errand"), new.get("payload"), id=id, queue=new.get("queue"), meta=new.get("meta"))


def send(event: dict[str, Any], job: Job) -> None:
    kind = event.get("kind", "saga")
    to = filled(event["to"], job)
    event_id = filled(event.get("event_id"), job)
    job.send(kind, to, event["event"], event.get("payload"), queue=event.get("queue"), event_id=event_id)


def filled(value: Any, job: Job) -> Any:
    if not isinstance(value, str):
        return value

    text = value.replace("{id}", job.id).replace("{attempt}", str(job.attempt))
    return text.replace("{key}", job.step_key) if "{key}" in text else text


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
def saga(payload: list[Action] | str | None, job: Job) -> object:
    if not isinstance(payload, str):
        return take_all(payload or [], job)
    try:
        return CASES[job.id](job, lambda: job.http.get(payload).status)
    except BaseException as error:
        return f"caught {error!r}"


@handler
def errand(payload: Any, job: Job) -> object:
    if isinstance(payload, list):
        values = take_all(payload, job)
        return values[-1] if values else None
    if not isinstance(payload, int):
        return payload

    if payload % 2:
        job.sleep("undeclared", 1)
    return payload // 2
