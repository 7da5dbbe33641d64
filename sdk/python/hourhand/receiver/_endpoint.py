"""Answers a request by calling the job's function: directly, as WSGI, and as ASGI."""

import asyncio
import gc
import threading
from collections.abc import Callable
from dataclasses import dataclass, field
from functools import partial
from http import HTTPStatus
from typing import Any

from .._failures import Permanent, Retry
from .._handler import Handler
from ..client._async import in_thread
from ._attempt import Attempt, Loop
from ._protocol import Answer, Header, body_length, completion, failure, is_health_check, log, verified
from ._slots import Slots
from ._transactions import Transactions, close_connections_of_thread, current_transactions


class UnknownKind(LookupError):
    """The application has no function for a job."""


class _WsgiBody(list[bytes]):
    """The server calls `close` after the request. Until then, a framework may commit the function's work."""

    clean_up: Callable[[], None] | None = None

    def close(self) -> None:
        if clean_up := self.clean_up:
            self.clean_up = None
            clean_up()


_last_of_thread = threading.local()
"""Has the thread's last `_WsgiBody`. Flask closes none after an error in `after_request`."""


@dataclass(repr=False)
class Endpoint:
    keys: list[bytes]
    slots: Slots
    find: Callable[[str], Handler]
    hard_limit_s: float | None
    uses_request_thread: bool
    """Otherwise each attempt gets a new thread, so that it inherits no thread-local connection."""
    needs_restart: threading.Event = field(default_factory=threading.Event)

    def answer(
        self,
        method: str,
        header: Header,
        read: Callable[[int], bytes],
        loop: Loop = None,
        wsgi_body: _WsgiBody | None = None,
    ) -> Answer:
        if is_health_check(method, header):
            return self.slots.health()

        try:
            job, payload = verified(self.keys, header, read(body_length(method, header)))
        except Answer as refusal:
            return refusal

        attempt = Attempt(job, loop)
        if earlier_answer := self.slots.take(attempt):
            return earlier_answer

        if self.uses_request_thread:
            self._run_here(attempt, payload, wsgi_body)
        else:
            self._run_in_new_thread(attempt, payload)
        return attempt.answer.result()

    def _run_here(self, attempt: Attempt, payload: bytes, wsgi_body: _WsgiBody | None) -> None:
        if self._start(threading.Thread(target=attempt.watch, args=[self.hard_limit_s], daemon=True), attempt):
            self._run(attempt, payload, wsgi_body)

    def _run_in_new_thread(self, attempt: Attempt, payload: bytes) -> None:
        thread = threading.Thread(target=self._run, args=[attempt, payload, None], name="hourhand", daemon=False)
        if not self._start(thread, attempt):
            return

        attempt.watch(self.hard_limit_s)
        if attempt.has_passed_hard_limit:
            # Even a cancelled function may leave a thread that hangs, as with `asyncio.to_thread`.
            self.needs_restart.set()
            return

        thread.join()
        if attempt.answer.result().outcome == "retry":
            # A thread-local connection of sqlite3 refers to itself, and would keep its locks.
            gc.collect(1)

    def _start(self, thread: threading.Thread, attempt: Attempt) -> bool:
        try:
            thread.start()
        except RuntimeError as error:
            self.slots.release(attempt, Answer("unavailable", 503, f"the receiver can't start a thread: {error}"))
            return False
        return True

    def _run(self, attempt: Attempt, payload: bytes, wsgi_body: _WsgiBody | None) -> None:
        transactions = Transactions(attempt.owns_session)
        answer = Answer("retry", 500, "the receiver was interrupted")
        try:
            answer = self._call(attempt, payload, transactions, must_commit=wsgi_body is None)
            has_completed = answer.outcome == "completed"
            clean_up = partial(self._clean_up, attempt, transactions, has_failed=not has_completed)

            if has_completed and wsgi_body is not None and transactions.are_open():
                # If the framework's commit fails, the job's repeat must run again.
                attempt.is_final = not transactions.may_have_changes()
                wsgi_body.clean_up = clean_up
            else:
                attempt.is_final = has_completed
                clean_up()
        finally:
            self.slots.release(attempt, answer)

    def _call(self, attempt: Attempt, payload: bytes, transactions: Transactions, must_commit: bool) -> Answer:
        job = attempt.job
        token = current_transactions.set(transactions)
        try:
            result = attempt.call(self.find(job.kind), payload)
            if must_commit and transactions.has_uncommitted_record():
                raise Retry("expected a commit after first_time, got a return with an open transaction")
            if must_commit and transactions.has_uncommitted_objects():
                # A retry could repeat what the function has committed earlier.
                raise Permanent("expected a commit or a rollback, got a return with changed objects in an open session")
            return completion(job, result)
        except UnknownKind as error:
            return Answer("retry", 404, str(error))
        except BaseException as error:
            return failure(job, error)
        finally:
            current_transactions.reset(token)

    def _clean_up(self, attempt: Attempt, transactions: Transactions, has_failed: bool) -> None:
        try:
            if not has_failed and transactions.has_uncommitted_objects():
                log.warning("job %s of kind %s has not committed its changes", attempt.job.id, attempt.job.kind)
            transactions.roll_back(attempt.awaited, has_failed)
            if not self.uses_request_thread:
                close_connections_of_thread()
        except Exception:
            log.exception("cannot close the transactions of job %s", attempt.job.id)

    def wsgi(self, environ: dict[str, Any], start_response: Callable[..., object]) -> list[bytes]:
        def header(name: str) -> str | None:
            return environ.get(("" if name == "content-length" else "HTTP_") + name.upper().replace("-", "_"))

        if earlier_body := vars(_last_of_thread).get("body"):
            earlier_body.close()

        body = _WsgiBody()
        _last_of_thread.body = body
        answer = self.answer(environ["REQUEST_METHOD"], header, environ["wsgi.input"].read, wsgi_body=body)
        start_response(f"{answer.status} {HTTPStatus(answer.status).phrase}", list(answer.headers.items()))
        body.append(answer.body)
        return body

    async def __call__(self, scope: Any, receive: Any, send: Any) -> None:
        """ASGI. The job goes on, and keeps its slot, if the server cancels this call."""
        if scope["type"] == "lifespan":
            while (await receive())["type"] == "lifespan.startup":
                await send({"type": "lifespan.startup.complete"})
            self.slots.close()
            await in_thread(self.slots.wait_for_answers)
            return await send({"type": "lifespan.shutdown.complete"})
        if scope["type"] != "http":
            return await send({"type": "websocket.close"})

        try:
            answer = await self._answer_asgi(scope, receive)
        except Answer as refusal:
            answer = refusal

        headers = [(name.encode(), value.encode()) for name, value in answer.headers.items()]
        await send({"type": "http.response.start", "status": answer.status, "headers": headers})
        await send({"type": "http.response.body", "body": answer.body})

    async def _answer_asgi(self, scope: Any, receive: Any) -> Answer:
        method = scope["method"]
        header = {name.decode("latin-1").lower(): value.decode("latin-1") for name, value in scope["headers"]}.get
        if is_health_check(method, header):
            return self.slots.health()

        body = bytearray()
        has_more = True
        while has_more and len(body) < body_length(method, header):
            event = await receive()
            body += event.get("body", b"")
            has_more = event.get("more_body")

        loop = asyncio.get_running_loop()
        return await in_thread(lambda: self.answer(method, header, lambda _: bytes(body), loop))
