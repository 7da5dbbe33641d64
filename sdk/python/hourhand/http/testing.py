"""Answers to a handler's requests in a test, in place of the network."""

from collections.abc import Callable
from dataclasses import dataclass
from datetime import timedelta
from typing import Any

from .. import _host
from .._values import from_json, to_json
from ._client import Headers
from ._error import HttpError
from ._exchange import FAULTS, IN_TOKEN
from ._url import origin, pairs

# The runner writes these headers, and removes them from responses.
_RUNNERS_HEADERS = (
    "connection host http2-settings keep-alive proxy-authenticate proxy-authorization proxy-connection "
    "transfer-encoding upgrade"
).split()
_METHOD_BYTES_MAX = 64
_PATH_BYTES_MAX = 16 << 10


@dataclass
class SentRequest:
    """A request that a handler sent."""

    method: str
    url: str
    headers: list[tuple[str, str]]
    """Without those that a runner adds, such as `Host` and the secrets of the manifest."""
    body: bytes
    timeout: timedelta | None

    def header(self, name: str) -> str | None:
        """The first header of this name, in any case."""
        return next((value for key, value in self.headers if key.lower() == name.lower()), None)

    def json(self) -> Any:
        return from_json(self.body)


class Answer:
    """A server's response in a test. For a request that fails, raise HttpError instead."""

    def __init__(
        self, status: int = 200, *, headers: Headers = (), body: bytes | str = b"", json: object = None
    ) -> None:
        self.status = status
        self.headers = [(name.lower(), value) for name, value in pairs(headers)]
        self.body = body.encode() if isinstance(body, str) else body
        if json is not None:
            self.body = to_json(json)
            if "content-type" not in dict(self.headers):
                self.headers.append(("content-type", "application/json"))


class FakeHttp(_host.Http):
    """The interface `http` of a TestHost."""

    def __init__(self, answers: Callable[[SentRequest], Answer] | None) -> None:
        self.requests: list[SentRequest] = []
        self._answers = answers
        self._sending: tuple[SentRequest, int]

    def send(self, request: _host.Http.Request) -> _host.Http.Response | None:
        if why := _refusal(request):
            raise _host.Err(self.Fault_Invalid(why))
        url = origin((request.https, request.authority, "")) + request.path
        timeout = None if request.timeout_ns is None else timedelta(microseconds=request.timeout_ns // 1000)
        self._sending = SentRequest(request.method, url, list(request.headers), b"", timeout), request.body_length or 0
        return self.write(request.body)

    def write(self, piece: bytes) -> _host.Http.Response | None:
        sent, length = self._sending
        sent.body += piece
        if len(sent.body) < length:
            return None
        self.requests.append(sent)
        if self._answers is None:
            raise _host.Err(self.Fault_Denied("the test has no answers: pass http= to TestHost"))
        try:
            answer = self._answers(sent)
        except HttpError as error:
            fault = next((name for name, kind in FAULTS.items() if kind == error.kind), "Fault_Response")
            raise _host.Err(getattr(self, fault)(str(error))) from None
        lines = "".join(f"{name}:{value}\n" for name, value in answer.headers if name not in _RUNNERS_HEADERS)
        return self.Response(answer.status, lines, answer.body, False)


def _refusal(request: _host.Http.Request) -> str | None:
    """Why a runner would not send the request, whatever the manifest allows."""
    for name, value in request.headers:
        if name.lower() in _RUNNERS_HEADERS:
            return f"the header {name} is the runner's to say"
        if not name or name.strip(IN_TOKEN) or any(c != "\t" and (c < " " or c == "\x7f") for c in value):
            return f'"{name}" and its value are no header field'
        if name.lower() == "content-length" and request.body_length is None and value.strip("0"):
            return "there is no body of the Content-Length that it says"
    if request.method in ("CONNECT", "TRACE") or len(request.method) > _METHOD_BYTES_MAX:
        return "the method is not allowed"
    return "its path and query cannot be sent" if len(request.path) > _PATH_BYTES_MAX else None
