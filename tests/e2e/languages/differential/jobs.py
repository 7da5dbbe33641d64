"""Runs one program in a job. The test writes programs.py."""

import json
from typing import Any

import programs
from hourhand import handler


def call(name: str, echo: str) -> Any:
    program = getattr(programs, name)
    return program(echo) if program.__code__.co_argcount else program()


@handler(max_attempts=1, timeout="5m")
def run(payload: list[str]) -> bytes:
    return json.dumps(call(*payload)).encode()


@handler(max_attempts=1, timeout="5m")
async def run_async(payload: list[str]) -> bytes:
    return json.dumps(await call(*payload)).encode()
