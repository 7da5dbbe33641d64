"""Passes one request to the runner, and takes its response."""

from .. import _host, _unawaited
from .._values import text
from ._error import HttpError, Kind
from ._response import Response
from ._url import ALPHANUMERIC, Url, origin

PIECE_BYTES = 64 << 10
IN_TOKEN = ALPHANUMERIC + "!#$%&'*+-.^_`|~"
FAULTS: dict[str, Kind] = {
    "Fault_Denied": "denied",
    "Fault_Invalid": "invalid",
    "Fault_Limit": "limit",
    "Fault_TimedOut": "timed_out",
    "Fault_Connection": "connection",
    "Fault_Response": "response",
}
_HEADERS_BYTES_MAX = 32 << 10
_HEADER_COSTS_BYTES = 72

Prepared = tuple[str, _host.Http.Request, bytes]
"""The method and origin for messages, the request, and its whole body."""


def prepare(
    method: str,
    url: Url,
    headers: list[tuple[str, str]],
    body: bytes | None,
    timeout_ms: int | None,
    is_redirect: bool = False,
) -> Prepared:
    if not method or method.strip(IN_TOKEN):
        raise HttpError("invalid", f"{method!r} is no method, as GET or POST are")
    asked = f"{method} {origin(url)}"
    # The body's length is a header, too.
    size = 0 if body is None else 2 * _HEADER_COSTS_BYTES
    for name, value in headers:
        size += len(text("the name of a header", name)) + len(text(name, value)) + _HEADER_COSTS_BYTES
    if size > _HEADERS_BYTES_MAX:
        why = "its header fields are too large, expected 32 KiB at most with 72 bytes for each"
        raise HttpError("invalid", f"{asked}: {why}")
    length = None if body is None else len(body)
    timeout_ns = None if timeout_ms is None else min(timeout_ms * 1_000_000, 2**64 - 1)
    body = body or b""
    return asked, _host.http.Request(method, *url, headers, length, body[:PIECE_BYTES], timeout_ns, is_redirect), body


def error_of(asked: str, fault: _host.Case[str]) -> HttpError:
    return HttpError(FAULTS[type(fault).__name__], f"{asked}: {fault.value}")


def send(prepared: Prepared) -> Response:
    asked, request, body = prepared
    http = _host.http
    if _unawaited.loops:
        _unawaited.loops[0].free_a_connection()
    try:
        response = http.send(request)
        sent = 0
        while response is None:
            sent += PIECE_BYTES
            response = http.write(body[sent : sent + PIECE_BYTES])
        pieces, has_more = [response.body], response.has_more
        while has_more:
            piece, has_more = http.read()
            pieces.append(piece)
    except _host.Err as error:
        raise error_of(asked, error.value) from None
    return Response(asked, response.status, response.headers, b"".join(pieces))
