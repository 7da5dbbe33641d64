"""Sends one request to the runner, within a deadline, on a connection that stays open for the next."""

import io
import os
import re
import socket
import ssl
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field
from http.client import HTTPException, HTTPResponse, IncompleteRead
from time import monotonic
from typing import Any, cast
from urllib.parse import quote, urlsplit

from .._values import from_json
from ..http._response import parse_retry_after

# Routers and load balancers drop idle connections, some without a notice.
_IDLE_S_MAX = 30
_ANSWER_BYTES_MAX = 32 << 20
_URL = re.compile(r"(?i)https?://([\w.-]+|\[[\w:.]+\])(:[0-9]+)?(/[^?#]*)?")


@dataclass
class Answer:
    """The outcome of one try."""

    why: str
    """What happened, for an error message."""
    status: int | None = None
    json: dict[str, Any] = field(default_factory=dict[str, Any])
    """Empty unless the body is a JSON object."""
    retry_after_s: float = 0
    maybe_done: bool = False
    is_transient: bool = True


def _left(deadline: float) -> float:
    if (seconds := deadline - monotonic()) <= 0:
        raise TimeoutError("timed out")
    return seconds


class _Reader(io.RawIOBase):
    """A socket for `HTTPResponse`, with one deadline for all reads. A socket's own timeout counts for each."""

    def __init__(self, connection: socket.socket, deadline: float) -> None:
        self._connection, self._deadline = connection, deadline

    def makefile(self, mode: str) -> io.BufferedIOBase:
        return io.BufferedReader(self)

    def readable(self) -> bool:
        return True

    def readinto(self, buffer: Any) -> int:
        self._connection.settimeout(_left(self._deadline))
        return self._connection.recv_into(buffer)


class Connections:
    """It needs no lock, which a fork could leave taken: the operations of a deque are atomic."""

    def __init__(self, url: str, token: str, ca: str | os.PathLike[str] | None) -> None:
        self._idle: deque[tuple[socket.socket, int, float]] = deque()
        self._path = url.removeprefix("unix:") if url.startswith("unix:") else None
        # The message doesn't show the URL, which may have a password.
        if not self._path and not _URL.fullmatch(url):
            raise ValueError("url: expected http(s)://HOST[:PORT][/PREFIX] or unix:PATH, without a user or a query")
        parts = urlsplit("http://localhost" if self._path else url)
        if not re.fullmatch("[!-~]+", token):
            raise ValueError("token: expected what `hourhand token add` prints, as an argument or in HOURHAND_TOKEN")
        if ca is not None and parts.scheme != "https":
            raise ValueError("ca: expected a url with https:// beside it")
        self._url, self._token = url, token
        self._tls = ssl.create_default_context(cafile=ca and os.fspath(ca)) if parts.scheme == "https" else None
        self._address = (parts.hostname or "", parts.port or (443 if self._tls else 80))
        self._prefix = quote(parts.path.rstrip("/"), safe="/%:@!$&'()*+,;=")
        self._headers = (
            f"Host: {parts.netloc.encode('idna').decode()}\r\nAuthorization: Bearer {token}\r\n"
            "User-Agent: hourhand-python\r\nContent-Type: application/json\r\n"
        )

    def close(self) -> None:
        with suppress(IndexError):
            while True:
                self._idle.pop()[0].close()

    __del__ = close

    def exchange(self, method: str, target: str, body: bytes, deadline: float, age_ms: int | None = None) -> Answer:
        """`age_ms` is the time since the first try, so that a repeat doesn't revive a job that was cancelled since."""
        try:
            connection = self._kept() or self._connect(deadline)
        except OSError as error:
            is_transient = not isinstance(error, ssl.SSLCertVerificationError)
            return Answer(f"cannot connect to {self._url}: {error}", is_transient=is_transient)
        age = "" if age_ms is None else f"Hourhand-Age: {age_ms}\r\n"
        head = f"{method} {self._prefix}{target} HTTP/1.1\r\n{self._headers}{age}Content-Length: {len(body)}\r\n\r\n"
        is_sent = is_reusable = False
        try:
            # A server may answer and close before it has read the whole request.
            with suppress(OSError):
                connection.settimeout(_left(deadline))
                connection.sendall(head.encode() + body)
                is_sent = True
            with HTTPResponse(cast(socket.socket, _Reader(connection, deadline)), method=method) as response:
                response.begin()
                content = response.read(_ANSWER_BYTES_MAX)
                if response.length:
                    raise IncompleteRead(content, response.length)
                is_reusable = is_sent and response.isclosed() and not response.will_close
                return self._answer(response, content)
        except (OSError, HTTPException, ValueError) as error:
            return Answer(self._scrubbed(f"no answer from {self._url}: {error}"), maybe_done=True)
        finally:
            if is_reusable:
                self._idle.append((connection, os.getpid(), monotonic()))
            else:
                connection.close()

    def _answer(self, response: HTTPResponse, content: bytes) -> Answer:
        status, json = response.status, dict[str, Any]()
        with suppress(ValueError):
            json = cast(dict[str, Any], value) if isinstance(value := from_json(content), dict) else {}
        is_refusal = 300 <= status < 500
        other = "a redirect: set the url to its target" if status // 100 == 3 else "not an answer of Hourhand's API"
        pause = parse_retry_after(response.getheader("Retry-After", ""))
        return Answer(
            why=self._scrubbed(f"status {status} from {self._url}: {json.get('detail', other)}"),
            status=status,
            json=json,
            retry_after_s=pause.total_seconds() if pause else 0,
            maybe_done=not is_refusal,
            is_transient=not is_refusal or status in (408, 429),
        )

    def _scrubbed(self, message: str) -> str:
        """A proxy may quote the request."""
        return message.replace(self._token, "***")[:2000]

    def _kept(self) -> socket.socket | None:
        """An idle connection of this process that the server has not closed."""
        with suppress(IndexError):
            while True:
                connection, process, since = self._idle.pop()
                if process == os.getpid() and monotonic() - since < _IDLE_S_MAX and _is_quiet(connection):
                    return connection
                connection.close()
        return None

    def _connect(self, deadline: float) -> socket.socket:
        connection = (
            socket.socket(socket.AF_UNIX) if self._path else socket.create_connection(self._address, _left(deadline))
        )
        try:
            connection.settimeout(_left(deadline))
            if self._path:
                connection.connect(self._path)
            else:
                connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            return self._tls.wrap_socket(connection, server_hostname=self._address[0]) if self._tls else connection
        except BaseException:
            connection.close()
            raise


def _is_quiet(connection: socket.socket) -> bool:
    try:
        connection.settimeout(0)
        connection.recv(1)
    except OSError as error:
        return isinstance(error, BlockingIOError | ssl.SSLWantReadError)
    return False
