"""Runs all programs in CPython, without the package hourhand. The test writes programs.py."""

import asyncio
import inspect
import json
import sys
from pathlib import Path

import programs

outputs: dict[str, str] = {}
for name, program in inspect.getmembers(programs, inspect.isfunction):
    output = program(sys.argv[1]) if program.__code__.co_argcount else program()
    outputs[name] = json.dumps(asyncio.run(output) if inspect.iscoroutine(output) else output)
Path("native.json").write_text(json.dumps(outputs))
