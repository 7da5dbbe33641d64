"""Passes one request to the runner, and takes its response."""

from .. import _host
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


def exchange(
    method: str,
    url: Url,
    headers: list[tuple[str, str]],
    body: bytes | None,
    timeout_ms: int | None,
    is_redirect: bool = False,
) -> Response:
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
    http = _host.http
    try:
        response = http.send(http.Request(method, *url, headers, length, body[:PIECE_BYTES], timeout_ns, is_redirect))
        sent = 0
        while response is None:
            sent += PIECE_BYTES
            response = http.write(body[sent : sent + PIECE_BYTES])
        pieces, has_more = [response.body], response.has_more
        while has_more:
            piece, has_more = http.read()
            pieces.append(piece)
    except _host.Err as error:
        raise HttpError(FAULTS[type(error.value).__name__], f"{asked}: {error.value.value}") from None
    return Response(asked, response.status, response.headers, b"".join(pieces))
