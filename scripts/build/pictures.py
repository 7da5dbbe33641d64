#!/usr/bin/env python3
"""Takes the manual's pictures of the dashboard, while two real runners work for an invented shop.

The charts cover an hour. To fill them in minutes, the clock of Redis starts an hour ago and advances in jumps.
"""

import argparse
import base64
import itertools
import json
import math
import os
import random
import shutil
import subprocess
import tempfile
import threading
import time
import urllib.request
from collections.abc import Callable
from contextlib import ExitStack, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

WIDTH = 1280
# The kinds of the shop's webhook, with their queues.
QUEUES = {"charge_card": "payments", "send_email": "mail", "make_invoice": "invoices", "order_close": "orders"}
# The dead letters: how many, their kind, and the shop's answer.
FAILURES = [
    (14, "charge_card", 402, "the card has expired"),
    (6, "send_email", 422, "the mailbox does not exist"),
    (3, "make_invoice", 500, "KeyError: 'vat_number'"),
    (1, "charge_card", 422, "the currency is not supported"),
]
# A payload of guest-examples/fixtures/saga.
STEPS = [
    {"step": "reserve", "log": "reserved 2 teapots", "value": {"warehouse": "north"}},
    {"wait": "paid", "ms": 30 * 60_000},
    {"step": "invoice", "value": "INV-20871"},
    {"step": "ship", "log": "printed the label", "value": {"parcel": "PX-55102"}},
    {"wait": "delivered", "ms": 5 * 86_400_000},
]
NUMBERS = itertools.count(1043)


class Shop(BaseHTTPRequestHandler):
    """The application behind the webhook. A payload can name its answer."""

    def do_POST(self) -> None:
        payload = json.loads(self.rfile.read(int(self.headers["Content-Length"])))["payload"] or {}
        body = payload.get("answer", "ok").encode()
        self.send_response(payload.get("status", 200))
        self.send_header("Content-Length", str(len(body)))
        self.end_headers()
        self.wfile.write(body)

    def log_message(self, format: str, *args: object) -> None:
        pass


def call(url: str, body: object = None, token: str = "", method: str | None = None) -> Any:
    headers = {"Content-Type": "application/json"} | ({"Authorization": f"Bearer {token}"} if token else {})
    request = urllib.request.Request(url, None if body is None else json.dumps(body).encode(), headers, method=method)
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request, timeout=120) as answer:
        return json.load(answer)


def wait_for(what: str, holds: Callable[[], object]) -> None:
    deadline = time.monotonic() + 180
    while time.monotonic() < deadline:
        with suppress(OSError):
            if holds():
                return
        time.sleep(0.2)
    raise SystemExit(f"error: timed out waiting for {what}")


def start(stack: ExitStack, home: Path, command: list[str], env: dict[str, str], ready: str) -> None:
    """Starts a server that ends with the stack, and waits until it prints `ready`."""
    log = stack.enter_context(tempfile.NamedTemporaryFile(dir=home))
    process = stack.enter_context(subprocess.Popen(command, cwd=home, env=env, stdout=log, stderr=log))
    stack.callback(process.terminate)
    wait_for(command[0], lambda: process.poll() is not None or ready in Path(log.name).read_text())
    if process.poll() is not None:
        raise SystemExit(f"error: {command[0]} has ended:\n{Path(log.name).read_text()}")


class Fleet:
    """Redis, the shop and the runners, on three ports from `port`."""

    def __init__(self, stack: ExitStack, home: Path, binary: str, guests: Path, port: int) -> None:
        self.home, self.url = home, f"http://127.0.0.1:{port}"
        env = {"PATH": os.environ["PATH"], "HOME": str(home)}
        self.set_clock(time.time() - 3660)
        # As in tests/harness/src/machine/fake_clock.rs.
        clock = {
            "LD_PRELOAD": f"{next(Path('/usr/lib').glob('*/faketime/libfaketime.so.1'))} libc.so.6",
            "FAKETIME_TIMESTAMP_FILE": str(home / "clock"),
            "FAKETIME_NO_CACHE": "1",
            "FAKETIME_DONT_FAKE_MONOTONIC": "1",
        }
        redis = f"redis-server --bind 127.0.0.1 --port {port + 1} --appendonly yes".split()
        start(stack, home, redis, env | clock, "Ready to accept")
        shop = ThreadingHTTPServer(("127.0.0.1", port + 2), Shop)
        threading.Thread(target=shop.serve_forever, daemon=True).start()

        (home / "handlers").mkdir()
        shutil.copy(guests / "saga.wasm", home / "handlers")
        (home / "handlers/saga.toml").write_text('kinds = ["saga"]')
        (home / "handlers/shop.toml").write_text(f"""
            kinds = {list(QUEUES)}
            retry = {{ base = "100ms" }}
            [webhook]
            url = "http://127.0.0.1:{port + 2}/jobs"
            secret = "shop"
            require_outcome = false
            parallel = 4
        """)
        (home / "hourhand.toml").write_text(f"""
            store = "redis://127.0.0.1:{port + 1}"
            lease = "10m" # outlasts the jumps of the clock
            concurrency = 32
            secrets.shop = {{ env = "SHOP_SECRET" }}
        """)
        env["SHOP_SECRET"] = "whsec_" + base64.b64encode(os.urandom(32)).decode()
        add_token = [binary, "token", "add", "ada", "--role", "admin"]
        self.token = subprocess.check_output(add_token, cwd=home, env=env, text=True).strip()
        for name, http in ("app-1", f"127.0.0.1:{port}"), ("app-2", "off"):
            start(stack, home, [binary, "run", "--name", name, "--http", http], env, "saga.wasm")

    def set_clock(self, timestamp: float) -> None:
        (self.home / "staged").write_text(f"{round(timestamp - time.time()):+}s\n")
        (self.home / "staged").replace(self.home / "clock")

    def api(self, path: str, body: object = None) -> Any:
        return call(self.url + path, body, self.token)

    def enqueue(self, kind: str, **job: object) -> None:
        self.api("/v1/jobs", {"kind": kind, "queue": QUEUES[kind], "id": f"order-{next(NUMBERS)}"} | job)

    def sell(self, orders: int, seconds: float) -> None:
        for _ in range(orders):
            # Due after the last jump of the clock, which would make it late.
            self.enqueue("order_close", delay="65m")
            for kind, share in ("send_email", 1.0), ("charge_card", 0.8), ("make_invoice", 0.6):
                if random.random() < share:
                    self.enqueue(kind, delay="500ms")
            time.sleep(seconds / orders)


class Browser:
    """A headless Chromium, driven as in tests/harness/src/browser.rs."""

    def __init__(self, stack: ExitStack, home: Path, port: int) -> None:
        start(stack, home, ["chromedriver", f"--port={port}"], os.environ | {"TZ": "UTC"}, "successfully")
        args = "--headless=new --disable-gpu --disable-dev-shm-usage --disable-background-networking".split()
        args += "--disable-component-update --disable-sync --no-first-run --hide-scrollbars --disable-lcd-text".split()
        args += [f"--user-data-dir={home}/profile", f"--window-size={WIDTH},1600"]
        if os.geteuid() == 0:
            args.append("--no-sandbox")
        url = f"http://127.0.0.1:{port}/session"
        session = call(url, {"capabilities": {"alwaysMatch": {"goog:chromeOptions": {"args": args}}}})
        self.url = f"{url}/{session['value']['sessionId']}"
        stack.callback(call, self.url, method="DELETE")

    def value(self, expression: str) -> Any:
        return call(f"{self.url}/execute/sync", {"script": f"return {expression}", "args": []})["value"]

    def open(self, url: str) -> None:
        call(f"{self.url}/url", {"url": url})

    def save(self, file: Path, url: str, text: str, last: str = "table") -> None:
        """Saves a page once it has this text, from its top to the end of the last element that `last` selects."""
        wait_for(f'"{text}" at {url}', lambda: self.open(url) or text in self.value("document.body.innerText"))
        bottom = self.value(f"[...document.querySelectorAll('{last}')].pop().getBoundingClientRect().bottom")
        clip = {"x": 0, "y": 0, "width": WIDTH, "height": round(bottom) + 16, "scale": 1}
        shot = call(f"{self.url}/goog/cdp/execute", {"cmd": "Page.captureScreenshot", "params": {"clip": clip}})
        file.write_bytes(base64.b64decode(shot["value"]["data"]))
        print(f"wrote {file}")


def take_pictures(fleet: Fleet, browser: Browser, out: Path) -> None:
    run = {"kind": "saga", "queue": "orders"}
    first = int(time.time() // 60) - 59
    for minute in itertools.takewhile(lambda minute: first + minute < time.time() // 60, itertools.count()):
        fleet.set_clock((first + minute) * 60 + 1)
        if minute == 48:
            fleet.api("/v1/jobs", run | {"id": "order-1042", "payload": STEPS})
        if minute == 52:
            fleet.api("/v1/jobs", run | {"to": "order-1042", "event": "paid", "payload": {"cents": 5800}})
        fleet.sell(round(18 + 5 * math.sin(minute / 8)) + random.randrange(5), seconds=1)
        time.sleep(1)  # a job that starts after the next jump would be a minute late
    fleet.set_clock(time.time())
    fleet.sell(round(24 * (time.time() % 60) / 60), seconds=1)
    # The overview measures its rates in real time, while a browser has it open.
    browser.open(fleet.url + fleet.api("/v1/sign-in", {})["path"])
    fleet.sell(26, seconds=65)
    browser.save(out / "dashboard.png", fleet.url, "All on time")
    browser.save(out / "dashboard-steps.png", f"{fleet.url}/job?queue=orders&id=order-1042", "delivered", "#steps")

    for count, kind, status, answer in FAILURES:
        for _ in range(count):
            fleet.enqueue(kind, payload={"status": status, "answer": answer})
    dead = sum(count for count, *_ in FAILURES)
    browser.save(out / "dashboard-dead.png", f"{fleet.url}/dead", f"{dead} dead letters")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("binary", type=Path)
    parser.add_argument("--guests", type=Path, default=Path("target/guests"))
    parser.add_argument("--out", type=Path, default=Path("docs/operate"))
    parser.add_argument("--port", type=int, default=24710, help="the first of four free ports")
    args = parser.parse_args()
    random.seed(1)
    with ExitStack() as stack:
        home = Path(stack.enter_context(tempfile.TemporaryDirectory()))
        fleet = Fleet(stack, home, str(args.binary.resolve()), args.guests, args.port)
        take_pictures(fleet, Browser(stack, home, args.port + 3), args.out)


if __name__ == "__main__":
    main()
