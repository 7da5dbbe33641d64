"""Passes the requests of an event loop to the runner, as many at once as the manifest allows."""

import asyncio
from collections import deque
from collections.abc import Generator
from typing import Any

from .. import _host
from ._exchange import PIECE_BYTES, Prepared, error_of, send
from ._response import Response

# The runner starts a timeout with its request, so the time in this queue doesn't count.
queued = deque[tuple[asyncio.Future[Response], Prepared]]()
started: dict[int, tuple[asyncio.Future[Response], Generator[int | None, Any]]] = {}


async def send_async(prepared: Prepared) -> Response:
    if not _host.requests:
        # A TestHost answers at once, but other tasks get their turn, as in a job.
        return send(await asyncio.sleep(0, prepared))
    queued.append((future := asyncio.Future[Response](), prepared))
    return await future


def advance(timeout: float | None, may_start: bool = True) -> None:
    """Aborts cancelled requests, and starts queued ones. Unless a request has ended, it waits for one event."""
    for number in [number for number, (future, _) in started.items() if future.done() or future.get_loop().is_closed()]:
        _host.requests.abort(number)
        del started[number]
        timeout = 0
    while may_start and queued and len(started) < _host.requests.open_max():
        future, prepared = queued.popleft()
        if not future.done() and (number := next(steps := _transfer(future, prepared))) is not None:
            started[number] = future, steps
        else:
            timeout = 0
    if (started or timeout) and (event := _host.requests.wait(None if timeout is None else int(timeout * 1e9))):
        steps, value = started[event[0]][1], getattr(event[1], "value", None)
        steps.throw(_host.Err(value)) if isinstance(event[1], _host.requests.Event_Failed) else steps.send(value)


def _transfer(future: asyncio.Future[Response], prepared: Prepared) -> Generator[int | None, Any]:
    """Yields the number of the request, and receives the values of its events."""
    (asked, request, body), sent = prepared, 0
    request.headers = [(name, value.encode().decode("latin-1")) for name, value in request.headers]
    try:
        number = _host.requests.start(request)
        while (head := (yield number)) is None:
            sent += PIECE_BYTES
            _host.requests.write(number, body[sent : sent + PIECE_BYTES])
        pieces = [(head.body, head.has_more)]
        while pieces[-1][1]:
            pieces.append((yield))
        lines = head.headers.encode("latin-1").decode(errors="surrogateescape")
        future.set_result(Response(asked, head.status, lines, b"".join(piece for piece, _ in pieces)))
    except _host.Err as error:
        future.set_exception(error_of(asked, error.value))
    yield
