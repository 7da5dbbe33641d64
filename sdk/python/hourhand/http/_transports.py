"""The replacements for the step at which each HTTP library would use a socket."""

import io
import os
import sys
from collections.abc import Generator, Iterable
from contextlib import contextmanager
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any, Literal

from .. import _host
from .._values import duration_ms
from ._error import HttpError
from ._exchange import Prepared, prepare, send
from ._response import Response
from ._ssl import NO_CLIENT_CERTIFICATE
from ._url import pairs, parse, plain

Patch = tuple[Any, str, Any]
"""A class, the name of a method, and its replacement."""

_Failure = Literal["no_connection_in_time", "no_response_in_time", "certificate", "not_connected", "invalid", "broken"]

# The runner manages connections and frames bodies.
_DROPPED = ("connection", "content-length", "expect", "keep-alive", "proxy-connection", "transfer-encoding")
# The runner's words for the faults that certainly come before a request leaves. A test compares them with its source.
# "out of reach" is not among them: a runner that loses its store also says so of a request that is under way.
_NOT_SENT: dict[str, _Failure] = {
    "no connection in time": "no_connection_in_time",
    "its certificate is not one to be trusted for this name": "certificate",
    "the name does not resolve": "not_connected",
    "connection refused": "not_connected",
}
_PROXIES = ("all_proxy", "http_proxy", "https_proxy")
_REASONS = {status.value: status.phrase for status in HTTPStatus}


def _prepare(method: str, url: str, headers: Iterable[tuple[Any, Any]], body: bytes | None, ms: int | None) -> Prepared:
    target = parse(url)
    fields: list[tuple[str, str]] = []
    has_encoding = False
    for name, value in headers:
        if not (type(name) is type(value) is str and name.isascii() and value.isascii()):
            name = _text("the name of a header", plain(name))
            value = _text(f"the header {name}", plain(value))
        lower = name.lower()
        has_encoding = has_encoding or lower == "accept-encoding"
        is_own_host = lower == "host" and _without_port(value) == _without_port(target[1])
        if lower not in _DROPPED and not is_own_host:
            fields.append((name, value))
    # Else the runner would ask for gzip, and unpack a file that is stored that way.
    if not has_encoding:
        fields.append(("accept-encoding", "identity"))
    if not body:
        body = b"" if method in ("POST", "PUT", "PATCH") else None
    return prepare(method, target, fields, body, ms)


def _refused(reason: str) -> HttpError:
    return HttpError("invalid", _host.refusal(reason))


def _explained(error: HttpError) -> str:
    hint = "`verify` has no effect in a handler: the runner trusts the authorities of its machine or SSL_CERT_FILE"
    return f"{error}. {hint}" if _failure(error) == "certificate" else str(error)


def _timeout_ms(read: object, connect: object = None) -> int | None:
    """The runner has one timeout for the whole request. Libraries have None or a marker for no timeout."""
    if not isinstance(read, int | float):
        return None
    return duration_ms("timeout", max(read, connect if isinstance(connect, int | float) else 0))


def _text(what: str, value: object) -> str:
    """The text whose UTF-8 is what the library would send. `http.client` sends a str as Latin-1."""
    try:
        return (value if isinstance(value, bytes) else str(value).encode("latin-1")).decode()
    except UnicodeError:
        raise _refused(f"{what}: expected ASCII, or bytes in UTF-8, as from value.encode()") from None


def _without_port(authority: str) -> str:
    return authority.lower().removesuffix(":443").removesuffix(":80")


def _url(scheme: str, host: str, port: int | None, path: str) -> str:
    """A request for a proxy has the whole URL as its path."""
    if path.startswith(("http://", "https://")):
        return path
    host = host if host.isascii() else host.encode("idna").decode()
    host = f"[{host.strip('[]')}]" if ":" in host else host
    is_default = port is None or port == (443 if scheme == "https" else 80)
    return f"{scheme}://{host}{'' if is_default else f':{port}'}/{path.removeprefix('/')}"


def _whole(body: Any, encoding: str) -> bytes | None:
    """The runner needs the length first, so files and iterators are read to their end."""
    if body is None or isinstance(body, bytes):
        return body
    if isinstance(body, str):
        return body.encode(encoding)
    if hasattr(body, "read"):
        return b"".join(iter(lambda: _whole(body.read(1 << 16), encoding) or b"", b""))
    try:
        return memoryview(body).tobytes()
    except TypeError:
        return b"".join(_whole(piece, encoding) or b"" for piece in body)


def _refuse_proxy(host: str | None) -> None:
    """A proxy from the environment passes: it belongs to the machine of a test, or is the runner's own."""
    if host and not any(name.lower() in _PROXIES and host in url.lower() for name, url in os.environ.items()):
        raise _refused("a handler cannot choose a proxy: remove it, and set the proxy of the runner")


def _failure(error: HttpError) -> _Failure:
    """Libraries repeat a POST only if it has not left. The runner's words show whether that is certain."""
    why = str(error).partition(": ")[2]
    if error.kind == "timed_out":
        return _NOT_SENT.get(why, "no_response_in_time")
    if error.kind == "connection":
        return _NOT_SENT.get(why, "broken")
    if error.kind == "denied":
        return "not_connected"
    return "invalid" if error.kind == "invalid" else "broken"


def _nothing(*_: object) -> None:
    pass


def of_http_client(client: Any) -> list[Patch]:
    """Also serves `urllib.request`."""

    def request(self: Any, method: str, url: str, body: Any = None, headers: Any = (), **_: object) -> None:
        scheme = "https" if self.default_port == 443 else "http"
        host, port = (self._tunnel_host, self._tunnel_port) if self._tunnel_host else (self.host, self.port)
        url = _url(scheme, host, port, url)
        try:
            if self._tunnel_host or not f"{url}/".startswith(_url(scheme, host, port, "/")):
                _refuse_proxy(self.host)
            response = send(_prepare(method, url, pairs(headers), _whole(body, "latin-1"), _timeout_ms(self.timeout)))
            self._outcome = _as_http_client(response, method)
        except HttpError as error:
            failure = _failure(error)
            if failure == "certificate":
                raise sys.modules["ssl"].SSLCertVerificationError(1, _explained(error)) from None
            self._outcome = (TimeoutError if error.kind == "timed_out" else ConnectionError)(str(error))
            if failure not in ("no_response_in_time", "broken"):
                raise self._outcome from None

    def getresponse(self: Any) -> Any:
        outcome = self.__dict__.pop("_outcome", None) or client.ResponseNotReady()
        if isinstance(outcome, Exception):
            raise outcome
        return outcome

    def refuse(*_: object) -> None:
        raise OSError(_host.refusal("a handler has no sockets: call request() in place of putrequest() and send()"))

    base = client.HTTPConnection
    connects = [(kind, "connect", _nothing) for kind in (base, getattr(client, "HTTPSConnection", base))]
    return [(base, "request", request), (base, "getresponse", getresponse), (base, "send", refuse), *connects]


def _as_http_client(response: Response, method: str) -> Any:
    lines = "".join(f"{name}: {value}\r\n" for name, value in response.header_items)
    head = f"HTTP/1.1 {response.status} {_REASONS.get(response.status, '')}\r\n{lines}\r\n"

    def makefile(_mode: str) -> io.BytesIO:
        return io.BytesIO(head.encode() + response.body)

    parsed = sys.modules["http.client"].HTTPResponse(SimpleNamespace(makefile=makefile), method=method)
    parsed.begin()
    return parsed


def of_urllib3(pools: Any) -> list[Patch]:
    """Also serves `requests` and `botocore`."""
    errors, responses = sys.modules["urllib3.exceptions"], sys.modules["urllib3.response"]

    def make_request(pool: Any, connection: Any, method: str, url: str, **options: Any) -> Any:
        headers = [(name, value) for name, value in options["headers"].items() if value != "@@@SKIP_HEADER@@@"]
        body = _whole(options["body"], "utf-8")
        timeout = options["timeout"]
        timeout.start_connect()
        try:
            _refuse_proxy(pool.proxy and pool.proxy.host)
            if getattr(pool, "cert_file", None):
                raise _refused(NO_CLIENT_CERTIFICATE)
            if getattr(pool, "assert_fingerprint", None):
                raise _refused("a handler cannot check a fingerprint: the runner verifies certificates")
            target = _url(pool.scheme, pool.host, pool.port, url)
            timeout_ms = _timeout_ms(timeout.read_timeout, timeout.connect_timeout)
            response = send(_prepare(method, target, headers, body, timeout_ms))
        except HttpError as error:
            why = _explained(error)
            raise {
                "no_connection_in_time": errors.ConnectTimeoutError(connection, why),
                "no_response_in_time": errors.ReadTimeoutError(pool, url, why),
                "certificate": errors.SSLError(why),
                "not_connected": errors.NewConnectionError(connection, why),
            }.get(_failure(error), errors.ProtocolError(why)) from None
        # urllib3 1 wraps the response itself.
        if "response_conn" not in options:
            return _as_http_client(response, method)
        if options["response_conn"]:
            pool._put_conn(connection)
        # As `http.client` reads them. `requests` undoes that for a Location.
        fields = responses.HTTPHeaderDict()
        for name, value in response.header_items:
            fields.add(name, value if value.isascii() else value.encode().decode("latin-1"))
        return responses.HTTPResponse(
            io.BytesIO(response.body),
            fields,
            response.status,
            version=11,
            reason=_REASONS.get(response.status, ""),
            preload_content=options["preload_content"],
            decode_content=options["decode_content"],
            # `requests` takes the cookies from it.
            original_response=SimpleNamespace(msg=fields, close=_nothing, isclosed=_nothing),
            retries=options["retries"],
            request_method=method,
            request_url=url,
        )

    return [
        (pools.HTTPConnectionPool, "_make_request", make_request),
        (pools.HTTPSConnectionPool, "_prepare_proxy", _nothing),
    ]


def of_requests(adapters: Any) -> list[Patch]:
    def cert_verify(_adapter: object, conn: Any, url: str, verify: object, cert: object) -> None:
        """The original looks for the file of authorities, which only the runner needs."""
        if cert:
            raise adapters.SSLError(_host.refusal(NO_CLIENT_CERTIFICATE))

    return [(adapters.HTTPAdapter, "cert_verify", cert_verify)]


def of_httpx(httpx: Any) -> list[Patch]:
    @contextmanager
    def sending(transport: Any, request: Any, body: bytes) -> Generator[Prepared]:
        url, timeouts = request.url, request.extensions.get("timeout", {})
        target = f"{url.scheme}://{url.netloc.decode()}{url.raw_path.decode()}"
        if url.scheme not in ("http", "https"):
            raise httpx.UnsupportedProtocol("a URL begins with https:// or http://")
        try:
            proxy = getattr(transport._pool, "_proxy_url", None)
            _refuse_proxy(proxy and _text("the proxy", proxy.host))
            if transport._pool._uds:
                raise _refused("a handler has no Unix sockets: use the server's URL")
            timeout_ms = _timeout_ms(timeouts.get("read"), timeouts.get("connect"))
            yield _prepare(request.method, target, request.headers.raw, body, timeout_ms)
        except HttpError as error:
            raise {
                "no_connection_in_time": httpx.ConnectTimeout,
                "no_response_in_time": httpx.ReadTimeout,
                "invalid": httpx.LocalProtocolError,
                "broken": httpx.RemoteProtocolError if error.kind == "response" else httpx.ReadError,
            }.get(_failure(error), httpx.ConnectError)(_explained(error)) from None

    def converted(response: Response) -> Any:
        fields = [(name.encode(), value.encode(errors="surrogateescape")) for name, value in response.header_items]
        return httpx.Response(response.status, headers=fields, stream=httpx.ByteStream(response.body))

    def handle_request(transport: Any, request: Any) -> Any:
        with sending(transport, request, b"".join(request.stream)) as prepared:
            return converted(send(prepared))

    async def handle_async_request(transport: Any, request: Any) -> Any:
        from ._transfers import send_async

        with sending(transport, request, b"".join([piece async for piece in request.stream])) as prepared:
            return converted(await send_async(prepared))

    return [
        (httpx.HTTPTransport, "handle_request", handle_request),
        (httpx.AsyncHTTPTransport, "handle_async_request", handle_async_request),
    ]


def of_httpx_without_pool(httpx: Any) -> list[Patch]:
    """Also leaves out `httpcore`: each job would pay for its import, and its TLS setup needs the real `ssl`."""

    def init(transport: Any, verify: object = True, cert: object = None, *_: object, **options: Any) -> None:
        if cert:
            raise httpx.LocalProtocolError(_host.refusal(NO_CLIENT_CERTIFICATE))
        proxy: Any = options.get("proxy")
        proxy_url = proxy and httpx.URL(getattr(proxy, "url", proxy))
        transport._pool = SimpleNamespace(_proxy_url=proxy_url, _uds=options.get("uds"), close=_nothing)

    inits = [(kind, "__init__", init) for kind in (httpx.HTTPTransport, httpx.AsyncHTTPTransport)]
    blocks = [(httpx.HTTPTransport, name, getattr(httpx.BaseTransport, name)) for name in ("__enter__", "__exit__")]
    for name in ("__aenter__", "__aexit__", "aclose"):
        blocks.append((httpx.AsyncHTTPTransport, name, getattr(httpx.AsyncBaseTransport, name)))
    return of_httpx(httpx) + inits + blocks
