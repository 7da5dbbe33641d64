"""A plain WSGI application. A POST is a job, which sleeps. A GET is a customer's request."""

import os
import time
from collections.abc import Callable
from typing import Any


def app(environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
    if environ["REQUEST_METHOD"] == "POST":
        environ["wsgi.input"].read()
        with open("executions", "a") as executions:
            executions.write(f"{time.time()}\n")
        time.sleep(float(os.environ["BENCH_JOB_S"]))
    start_response("200 OK", [("Content-Type", "application/json"), ("Content-Length", "2")])
    return [b"{}"]
