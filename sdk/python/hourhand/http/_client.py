"""The client `job.http`."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import TYPE_CHECKING, TypedDict

from .._values import Duration, duration_ms, text, to_json, whole
from ._error import HttpError
from ._exchange import prepare, send
from ._response import Response
from ._url import Query, encode, join, origin, pairs, parse

if TYPE_CHECKING:
    from typing_extensions import Unpack

Headers = Mapping[str, str] | Iterable[tuple[str, str]]

# Headers that are meant for one target alone.
_PRIVATE = ("authorization", "cookie", "proxy-authorization")


class Options(TypedDict, total=False):
    """The keywords of `Http.request`."""

    params: Query | None
    headers: Headers | None
    json: object
    form: Query | None
    body: bytes | bytearray | memoryview | str | None
    timeout: Duration | None
    follow_redirects: int
    follow_preserving_redirects: int


class Http:
    """Sends HTTP requests. Each method takes the keywords of `request`."""

    def get(self, url: str, **options: Unpack[Options]) -> Response:
        return self.request("GET", url, **options)

    def post(self, url: str, **options: Unpack[Options]) -> Response:
        return self.request("POST", url, **options)

    def put(self, url: str, **options: Unpack[Options]) -> Response:
        return self.request("PUT", url, **options)

    def patch(self, url: str, **options: Unpack[Options]) -> Response:
        return self.request("PATCH", url, **options)

    def delete(self, url: str, **options: Unpack[Options]) -> Response:
        return self.request("DELETE", url, **options)

    def head(self, url: str, **options: Unpack[Options]) -> Response:
        return self.request("HEAD", url, **options)

    def request(
        self,
        method: str,
        url: str,
        *,
        params: Query | None = None,
        headers: Headers | None = None,
        json: object = None,
        form: Query | None = None,
        body: bytes | bytearray | memoryview | str | None = None,
        timeout: Duration | None = None,
        follow_redirects: int = 0,
        follow_preserving_redirects: int = 0,
    ) -> Response:
        """Sends a request, and returns the response of any status. Raises HttpError if there is none.

        `params` is added to the query. `json`, `form` or `body` is the body. `timeout` covers the whole request with
        its redirects. `follow_redirects` follows at most so many redirects, of which 301, 302 and 303 turn a POST into
        a GET. `follow_preserving_redirects` follows only 307 and 308, which keep method and body.
        """
        target = parse(text("url", url))
        if params and (query := encode(params)):
            https, authority, path = target
            target = https, authority, f"{path}{'&' if '?' in path else '?'}{query}"
        fields: list[tuple[str, str]] = list(pairs(headers)) if headers else []
        content, content_type = _content(json, form, body)
        if content_type and "content-type" not in [str(name).lower() for name, _ in fields]:
            fields.append(("content-type", content_type))
        timeout_ms = None if timeout is None else duration_ms("timeout", timeout)
        if timeout_ms == 0:
            raise HttpError("invalid", "a timeout of 0 leaves time for nothing")
        most, statuses = 0, ()
        if follow_redirects and follow_preserving_redirects:
            raise TypeError("expected follow_redirects or follow_preserving_redirects, got both")
        if follow_redirects:
            most, statuses = _count("follow_redirects", follow_redirects), (301, 302, 303, 307, 308)
        elif follow_preserving_redirects:
            most, statuses = _count("follow_preserving_redirects", follow_preserving_redirects), (307, 308)

        redirects = 0
        while True:
            response = send(prepare(method, target, fields, content, timeout_ms, redirects > 0))
            status = response.status
            if status not in statuses or (location := response.header("location")) is None:
                return response
            source = origin(target)
            if redirects == most:
                raise HttpError("response", f"{method} {source}: more than {most} redirects")
            redirects += 1
            try:
                target = join(target, location)
            except HttpError as error:
                raise HttpError("invalid", f"{method} {source}: no redirect can be followed there: {error}") from None
            if origin(target).lower() != source.lower():
                fields = [field for field in fields if field[0].lower() not in _PRIVATE]
            if (status == 303 and method != "HEAD") or (status in (301, 302) and method == "POST"):
                method, content = "GET", None
                fields = [field for field in fields if not field[0].lower().startswith("content-")]


def _count(what: str, redirects: int) -> int:
    if redirects is True:
        raise TypeError(f"{what}: expected the most redirects to follow, such as 5, got True")
    return whole(what, redirects, 0, 2**32 - 1)


def _content(json: object, form: Query | None, body: object) -> tuple[bytes | None, str | None]:
    """The body, and its type."""
    if (json is not None) + (form is not None) + (body is not None) > 1:
        raise TypeError("expected one of json, form and body, got several")
    if json is not None:
        try:
            return to_json(json), "application/json"
        except (TypeError, ValueError) as error:
            raise HttpError("invalid", f"the body cannot be written as JSON: {error}") from None
    if form is not None:
        return encode(form).encode(), "application/x-www-form-urlencoded"
    if body is None:
        return None, None
    if isinstance(body, str):
        return body.encode(), None
    if type(body) is memoryview or isinstance(body, bytes | bytearray):
        return bytes(body), None
    raise TypeError(f"body: expected bytes or a str, got {type(body).__name__}. For other values, use json= or form=")
