"""The kinds of table.rs in Python. Their payloads are those of the Rust handler `sql_steps`."""

from typing import Any

from hourhand import Job, handler

Script = dict[str, list[dict[str, Any]]]


@handler
def bad() -> None:
    while True:
        pass


@handler
def quick() -> None:
    pass


@handler
def computes(script: Script) -> int:
    total = 0
    for number in range(script["steps"][0]["rounds"]):
        total = (total * 31 + number) % 65_521
    return total


@handler
def calls(script: Script, job: Job) -> None:
    job.http.request("GET", script["steps"][0]["url"]).raise_for_status()


@handler
def writes(script: Script, job: Job) -> None:
    job.sql("shop").execute(script["steps"][0]["text"])
