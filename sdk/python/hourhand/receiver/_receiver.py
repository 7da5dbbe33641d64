"""The application's functions by kind."""

import asyncio
import hashlib
import os
import uuid
from collections.abc import Awaitable, Callable
from typing import Any

from .._handler import F, Handler, inspected
from .._rules import check_kind, require
from .._values import Duration, duration_ms, payload_bytes, text, whole
from ..client._async import in_thread
from ._attempt import Attempt, Loop
from ._endpoint import Endpoint, UnknownKind
from ._job import ReceivedJob
from ._protocol import completion, signing_keys
from ._server import LISTEN, serve
from ._slots import Slots
from ._transactions import Transactions, current_transactions

SLOTS = 8
_HARD_LIMIT_VARIABLE = "HOURHAND_HARD_LIMIT"
_HARD_LIMIT_MS_MAX = 24 * 86_400_000


class Receiver:
    def __init__(self, *, secret: str | None = None, slots: int = SLOTS, hard_limit: Duration | None = None) -> None:
        """`slots` limits the jobs that run at once in a process, and `hard_limit` how long a function may run.

        `secret` defaults to HOURHAND_WEBHOOK_SECRET, and `hard_limit` to HOURHAND_HARD_LIMIT, or else to no limit.
        """
        self._secret = secret
        self._hard_limit = hard_limit
        self._slots = Slots(whole("slots", slots, 1, 10_000))
        self._handlers: dict[str, Handler] = {}

    def handler(
        self, kind: str, *, alias: str | None = None, payload: object = None, steps: bool = False
    ) -> Callable[[F], F]:
        """Registers a function, which may be async. Its parameters and `payload` are those of `hourhand.handler`.

        `alias` is the old name of a renamed kind. The function gets the jobs of both names.
        """
        names = [text('the kind, as in handler("app.close")', kind)]
        if alias is not None:
            names.append(text("alias", alias))
        for name in names:
            check_kind(name)
        require(alias != kind, "alias is the old name of a renamed kind, so it must differ from the kind")
        require(not steps, "a receiver has no steps, which need the sandbox: use hourhand.handler, and job.call")

        def register(function: F) -> F:
            for name in names:
                require(name not in self._handlers, f"the kind {name} has two functions: give one of them another kind")
            self._handlers.update(dict.fromkeys(names, inspected(kind, function, payload, {})))
            return function

        return register

    def wsgi(self) -> Callable[[Any, Any], list[bytes]]:
        """A WSGI application. Like `asgi` and `serve`, it raises `ValueError` without a valid secret."""
        return self._endpoint(uses_request_thread=True).wsgi

    def asgi(self) -> Callable[[Any, Any, Any], Awaitable[None]]:
        """An ASGI application. Async functions run on the server's event loop, and others in threads."""
        return self._endpoint(uses_request_thread=False)

    def serve(self, listen: str = LISTEN) -> None:
        """Serves until SIGTERM or SIGINT, and then finishes the running jobs. Call it in the main thread.

        If a function can't be ended at the hard limit, it finishes the other jobs, and exits the process with 1.
        """
        serve(self._endpoint(uses_request_thread=False), listen)

    def run(self, kind: str, payload: object = None, **fields: Any) -> Any:
        """Runs a job in a test, and returns or raises what its function does. `fields` are those of `ReceivedJob`."""
        return self._run(kind, payload, fields, loop=None)

    async def run_async(self, kind: str, payload: object = None, **fields: Any) -> Any:
        """Like `run`, but an async function runs on the caller's event loop, and can use its connections."""
        loop = asyncio.get_running_loop()
        return await in_thread(lambda: self._run(kind, payload, fields, loop))

    def _run(self, kind: str, payload: object, fields: dict[str, Any], loop: Loop) -> Any:
        id = str(fields.pop("id", uuid.uuid4()))
        fields = {"queue": kind, "webhook_id": hashlib.sha256(f"{kind} {id}".encode()).hexdigest(), **fields}
        job = ReceivedJob(kind=kind, id=id, **fields)

        attempt = Attempt(job, loop)
        # With this, a test also fails at a second call of `first_time`.
        token = current_transactions.set(Transactions(attempt.owns_session))
        try:
            result = attempt.call(self._find(kind), payload_bytes(payload))
        finally:
            current_transactions.reset(token)

        completion(job, result)
        return result

    def _endpoint(self, uses_request_thread: bool) -> Endpoint:
        return Endpoint(signing_keys(self._secret), self._slots, self._find, self._hard_limit_s(), uses_request_thread)

    def _hard_limit_s(self) -> float | None:
        name = "hard_limit"
        limit = self._hard_limit
        if limit is None:
            name = _HARD_LIMIT_VARIABLE
            limit = os.environ.get(name, "").strip() or None
        if limit is None:
            return None

        limit_ms = duration_ms(name, limit)
        require(0 < limit_ms <= _HARD_LIMIT_MS_MAX, f"{name}: expected 1ms to 24d, got {limit!r}")
        return limit_ms / 1000

    def _find(self, kind: str) -> Handler:
        if kind not in self._handlers:
            raise UnknownKind(f"the receiver has no function for the kind {kind}, only for {list(self._handlers)}")
        return self._handlers[kind]
