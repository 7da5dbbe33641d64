"""Passes the requests of an event loop to the runner, as many at once as the manifest allows."""

import asyncio
from collections import deque
from typing import Any

from .. import _host
from ._exchange import PIECE_BYTES, Prepared, error_of, send
from ._response import Response


class Transfer:
    """One request. Its future gets the whole response."""

    def __init__(self, prepared: Prepared) -> None:
        self.asked, self.request, self.body = prepared
        self.future = asyncio.Future[Response]()
        self.sent = 0
        self.head: Any = None
        self.pieces: list[bytes] = []

    def is_over(self) -> bool:
        return self.future.done() or self.future.get_loop().is_closed()

    def start(self) -> None:
        self.request.headers = [(name, value.encode().decode("latin-1")) for name, value in self.request.headers]
        try:
            started[_host.requests.start(self.request)] = self
        except _host.Err as error:
            self._fail(error.value)

    def receive(self, number: int, event: Any) -> None:
        if isinstance(event, _host.requests.Event_Writable):
            self._write(number)
        elif isinstance(event, _host.requests.Event_Response):
            self.head = event.value
            self._add(self.head.body, self.head.has_more)
        elif isinstance(event, _host.requests.Event_Piece):
            self._add(*event.value)
        else:
            self._fail(event.value)

    def _write(self, number: int) -> None:
        self.sent += PIECE_BYTES
        try:
            _host.requests.write(number, self.body[self.sent : self.sent + PIECE_BYTES])
        except _host.Err as error:
            self._fail(error.value)

    def _add(self, piece: bytes, has_more: bool) -> None:
        self.pieces.append(piece)
        if not has_more:
            lines = self.head.headers.encode("latin-1").decode(errors="surrogateescape")
            self.future.set_result(Response(self.asked, self.head.status, lines, b"".join(self.pieces)))

    def _fail(self, fault: _host.Case[str]) -> None:
        self.future.set_exception(error_of(self.asked, fault))


# The runner starts a timeout with its request, so the time in this queue doesn't count.
queued = deque[Transfer]()
started: dict[int, Transfer] = {}


async def send_async(prepared: Prepared) -> Response:
    if not _host.requests:
        # A TestHost answers at once, but other tasks get their turn, as in a job.
        await asyncio.sleep(0)
        return send(prepared)
    transfer = Transfer(prepared)
    queued.append(transfer)
    return await transfer.future


def advance(timeout: float | None, may_start: bool = True) -> None:
    """Aborts cancelled requests, and starts queued ones. Unless a request has ended, it waits for one event."""
    for number, transfer in list(started.items()):
        if transfer.is_over():
            _host.requests.abort(number)
            del started[number]
            timeout = 0
    while may_start and queued and len(started) < _host.requests.open_max():
        transfer = queued.popleft()
        if not transfer.is_over():
            transfer.start()
        if transfer.is_over():
            timeout = 0
    timeout_ns = None if timeout is None else int(timeout * 1e9)
    if (started or timeout) and (answer := _host.requests.wait(timeout_ns)):
        number, event = answer
        started[number].receive(number, event)
