"""The handlers for cases.toml, as in guest-examples/fixtures/cases."""

import os
import random
import secrets
import time
import uuid
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from functools import reduce
from itertools import count
from typing import Any

from hourhand import Decode, HttpError, Job, Permanent, Refused, Retry, Snooze, SqlError, State, handler

EPOCH = datetime.fromtimestamp(0, timezone.utc)
MS = timedelta(milliseconds=1)


@handler(
    kind="all.settings",
    timeout="1m30s",
    max_attempts=7,
    backoff="exp(5s, 10m, 10%)",
    keep_results=True,
    memory="96MiB",
    http=["https://shop.example"],
    env=["MODE"],
    secrets=["mail_key"],
    enqueue=["mail*"],
    state=True,
    cron="30 2 29 2 *",
    tz="Europe/Berlin",
)
def all_settings(job: Job) -> object:
    return {"max_attempts": job.max_attempts, "backoff_ms": job.retry_delay() // MS}


@handler(backoff="none", keep_results=False, http=[], env=[], secrets=[], enqueue=[], state=False)
def nothing() -> None:
    pass


@handler
def echo(payload: object) -> object:
    return [payload]


@handler(payload=bytes)
def reverse(data: bytes) -> bytes:
    return data[::-1]


def name_of(order: Any) -> str:
    if not isinstance(order["name"], str):
        raise TypeError("expected a string")
    return order["name"]


@handler(payload=name_of)
def greet(name: str) -> str:
    return f"hello, {name}"


@handler(backoff="fixed(30s)", max_attempts=3)
def fail(failing: dict[str, Any], job: Job) -> object:
    job.state.set("failed", True)
    job.enqueue("mail")
    match failing:
        case {"how": "retry", "ms": ms}:
            raise Retry("no bank in Zürich", after=ms * MS)
        case {"how": "retry"}:
            raise Retry("no bank in Zürich")
        case {"how": "permanent"}:
            raise Permanent("no such order")
        case {"how": "snooze", "ms": ms}:
            raise Snooze(ms / 1000)
        case {"how": "decode"}:
            raise Decode("no order")
        case {"how": "denied"}:
            return job.secret("other_key")
        case {"how": "result"}:
            return object()
        case _:
            raise ValueError("a bug")


@handler
def report(job: Job) -> None:
    job.log.error("one")
    job.log.warning("two")
    job.log.info("three 🍵 %s {}")
    job.log.debug("four")
    job.log.trace("five")
    job.progress(0)
    job.progress(50, "größer")
    job.progress(250, "done")


@handler
def facts(job: Job) -> object:
    return {
        "id": job.id,
        "kind": job.kind,
        "queue": job.queue,
        "attempt": [job.attempt, job.max_attempts],
        "is_last_attempt": job.is_last_attempt,
        "is_cancelled": job.is_cancelled(),
        "due_ms": (job.due_at - EPOCH) // MS,
        "meta": job.meta,
        "scheduled_for": job.scheduled_for,
        "backoff_ms": job.facts["backoff_ms"],
    }


@handler
def environment() -> object:
    print("printed é\nin one piece")
    return {"mode": os.environ.get("MODE"), "path": os.getenv("PATH")}


# A package may keep the function or a generator of its own.
chance, generator = random.random, random.Random()
jobs = count(1)


@handler(timeout="10m")
def fresh(job: Job) -> object:
    return {
        "random": [chance(), generator.random(), random.getrandbits(52), uuid.uuid4(), secrets.token_hex()],
        "jobs": next(jobs),
        "enqueued_ms": (job.enqueued_at - EPOCH) // MS,
        "now_ms": time.time_ns() // 1_000_000,
        "deadline_ms": (job.deadline - EPOCH) // MS,
        "remaining_ms": job.remaining() // MS,
        "traceparent": job.traceparent,
    }


@handler(timeout="10m")
def until_cancelled(job: Job) -> None:
    job.progress(1, "waiting")
    while not job.is_cancelled():
        time.sleep(0.005)
    job.log.info("cleaned up")


def answer(call: Callable[..., object], *arguments: object) -> object:
    """The answer to a call, or its refusal as `REASON: message`."""
    try:
        return call(*arguments)
    except Refused as error:
        return f"{error.reason}: {error}"
    except SqlError as error:
        if error.refusal:
            return f"{error.refusal}: {error}"
        return {"message": str(error), "sqlstate": error.sqlstate, "code": error.code, "constraint": error.constraint}


@handler
def secret(name: str, job: Job) -> object:
    def read() -> str:
        job.log.info(f"read {job.secret(name)}")
        return job.secret(name)

    return answer(read)


@handler
def enqueue(children: list[dict[str, Any]], job: Job) -> object:
    def one(child: dict[str, Any]) -> str:
        for option in ("delay", "timeout", "id_until", "deadline"):
            if f"{option}_ms" in child:
                child[option] = child.pop(f"{option}_ms") * MS
        if "at_ms" in child:
            child["at"] = EPOCH + child.pop("at_ms") * MS
        if "deadline_at_ms" in child:
            child["deadline"] = EPOCH + child.pop("deadline_at_ms") * MS
        if "tenant" in child:
            child["meta"] = {"tenant": child.pop("tenant")}
        if "bytes" in child:
            child["payload"] = bytes(child.pop("bytes"))
        return job.enqueue(**child)

    return [answer(one, child) for child in children]


@handler
def state(steps: list[dict[str, Any]], job: Job) -> object:
    def one(step: dict[str, Any]) -> object:
        entries, key = reduce(State.of, step.get("of", []), job.state), step["key"]
        match step["call"]:
            case "get":
                return entries.get(key)
            case "get_bytes":
                data = entries.get_bytes(key)
                return data and list(data)
            case "set":
                return entries.set(key, step["value"])
            case "set_bytes":
                return entries.set_bytes(key, bytes(step["bytes"]))
            case "delete":
                return entries.delete(key)
            case _:
                return entries.increment(key, step["value"])

    return [answer(one, step) for step in steps]


@handler(keep_results=True)
def request(asked: dict[str, Any], job: Job) -> object:
    try:
        response = job.http.request(
            asked.get("method", "GET"),
            asked["url"],
            headers=asked.get("headers"),
            json=asked.get("json"),
            body=asked.get("body"),
            follow_redirects=20 if asked.get("follow") else 0,
            timeout=asked["timeout_ms"] * MS if "timeout_ms" in asked else None,
        )
    except HttpError as error:
        return {"fault": error.kind.replace("_", "-")}
    return {"status": response.status, "tag": response.header("X-Tag"), "body": response.text}


@handler
def busy(job: Job) -> None:
    response = job.http.get("https://shop.example/")
    raise Retry("busy", after=job.retry_delay(response.retry_after))


@handler
def sql(statement: dict[str, Any], job: Job) -> object:
    def run() -> object:
        done = getattr(job.sql(statement["database"]), statement["call"])(
            statement["text"], *statement.get("parameters", [])
        )
        if statement["call"] == "run":
            return {"changed": done.changed, "last_id": done.last_id}
        return [done] if statement["call"] == "optional" else done

    return answer(run)
