"""Runs the cases from stdin on the fake host, and prints each run like `hourhand handler run --json`."""

import json
import sys
from base64 import b64decode, b64encode
from datetime import datetime, timedelta
from typing import Any

import cases
from hourhand import Rows, SqlError
from hourhand.testing import Answer, EnqueuedJob, SentRequest, SentStatement, TestHost

OUTCOMES = {"snooze": "snoozed", "permanent": "dead", "decode": "dead"}


def ms(duration: timedelta | None) -> int | None:
    return None if duration is None else duration // cases.MS


def content(key: str, data: bytes) -> dict[str, str]:
    try:
        return {key: data.decode()} if data else {}
    except UnicodeDecodeError:
        return {f"{key}_base64": b64encode(data).decode()}


def entry(value: Any) -> object:
    """Between an entry of state and its form in a fixture, in both directions."""
    match value:
        case {"$base64": text}:
            return b64decode(text)
        case {"$text": text}:
            return text.encode()
        case bytes():
            return {"$text": value.decode()} if value.isascii() else {"$base64": b64encode(value).decode()}
        case _:
            return value


def child(job: EnqueuedJob) -> object:
    same = {key: getattr(job, key) for key in ("kind", "queue", "id", "priority", "max_attempts", "meta")}
    at = job.at and job.at.isoformat(timespec="milliseconds").replace("+00:00", "Z")
    times = {"at": at, "delay_ms": ms(job.delay), "timeout_ms": ms(job.timeout)}
    return same | times | content("payload", job.payload_bytes)


def run_case(case: dict[str, Any]) -> object:
    def http(sent: SentRequest) -> Answer:
        def fits(request: dict[str, Any]) -> bool:
            has_headers = all(sent.header(name) == value for name, value in request.get("headers", {}).items())
            return request["url"] == sent.url and has_headers and request.get("body_contains", "").encode() in sent.body

        response = next(answer["response"] for answer in case["http"] if fits(answer["request"]))
        return Answer(
            response.get("status", 200), headers=response.get("headers", {}), body=response.get("body_text", "")
        )

    def sql(sent: SentStatement) -> Rows:
        [answer] = case["sql"]
        assert sent.parameters == answer.get("parameters", [])
        if "error" in answer:
            message = "{message} (SQLSTATE {sqlstate}, code {code})".format_map(answer["error"])
            raise SqlError(**answer["error"] | {"message": message})
        names = answer.get("columns", [])
        rows = [dict(zip(names, row, strict=True)) for row in answer.get("rows", [])]
        return Rows([(name, "") for name in names], rows, answer.get("changed", 0), answer.get("last_id"))

    run = TestHost(
        **{key: case[key] for key in ("id", "queue", "attempt", "max_attempts", "meta", "secrets") if key in case},
        due_at=datetime.fromisoformat(case["due"]) if "due" in case else None,
        backoff=case["backoff_ms"] * cases.MS,
        state={key: entry(value) for key, value in case.get("state", {}).items()},
        http=http,
        sql=sql,
    ).run(getattr(cases, case["kind"]), b64decode(case["payload_base64"]))
    return content("result", run.result_bytes) | {
        "outcome": OUTCOMES.get(run.outcome, run.outcome),
        "error": run.message and {"reason": run.outcome.replace("retry", "error"), "message": run.message},
        "delay_ms": ms(run.after),
        "log": "\n".join(f"{line.level.upper()} {line.message}" for line in run.logs),
        "progress": [report._asdict() for report in run.progress],
        "enqueued": [child(job) for job in run.enqueued],
        "state": {key: entry(value) for key, value in run.state.items()},
        "requests": [f"{sent.method} {sent.url}" for sent in run.requests],
        "statements": [sent.text for sent in run.statements],
    }


print(json.dumps({name: run_case(case) for name, case in json.load(sys.stdin).items()}))
