"""URLs and queries. No error quotes a URL, which may contain a password."""

from collections.abc import Iterable, Mapping
from enum import Enum
from typing import Any, cast
from urllib.parse import quote, urljoin

from ._error import HttpError

Url = tuple[bool, str, str]
"""Whether it is https, the host with the port, and the path with the query."""

Scalar = str | int | float | bool | Enum | None
Query = Mapping[str, Scalar | Iterable[Scalar]] | Iterable[tuple[str, Scalar]]

ALPHANUMERIC = "abcdefghijklmnopqrstuvwxyz0123456789ABCDEFGHIJKLMNOPQRSTUVWXYZ"
_IN_AUTHORITY = ALPHANUMERIC + "-._~!$&'()*+,;=:[]"
_IN_PATH = _IN_AUTHORITY + "/?%@"


def parse(text: str) -> Url:
    scheme, _, rest = text.partition("://")
    scheme = scheme.lower()
    if scheme != "https" and scheme != "http":
        raise HttpError("invalid", "a URL begins with https:// or http://")
    rest = rest.partition("#")[0]
    authority = rest.partition("/")[0].partition("?")[0].partition("\\")[0]
    if not authority:
        raise HttpError("invalid", "the URL names no host")
    if authority.strip(_IN_AUTHORITY):
        if "@" in authority:
            raise HttpError("invalid", "a URL has no user name and no password: put credentials into a header")
        raise HttpError("invalid", "the URL's host is written in ASCII, other scripts as in xn--bcher-kva.example")
    # An IPv6 address in brackets has colons of its own.
    port = authority.partition("]")[2].removeprefix(":") if "]" in authority else authority.partition(":")[2]
    if port and not (port.isdigit() and len(port) < 10 and 0 < int(port) < 65536):
        raise HttpError("invalid", "the URL's port is a number from 1 to 65535")
    path = rest[len(authority) :]
    if path.strip(_IN_PATH):
        path = quote(path, _IN_PATH)
    return scheme == "https", authority, path if path.startswith("/") else "/" + path


def origin(url: Url) -> str:
    return ("https://" if url[0] else "http://") + url[1]


def join(url: Url, location: str) -> Url:
    """The target of a redirect."""
    location = location.strip()
    scheme, colon, _ = location.partition(":")
    if colon and scheme[:1].isalpha() and not scheme.strip(ALPHANUMERIC + "+-."):
        return parse(location)
    if location.startswith("//"):
        return parse(("https:" if url[0] else "http:") + location)
    return parse(urljoin(origin(url) + url[2], quote(location, _IN_PATH + "#")))


def plain(value: Any) -> Any:
    return value.value if isinstance(value, Enum) else value


def pairs(values: Mapping[str, Any] | Iterable[tuple[str, Any]]) -> Iterable[tuple[str, Any]]:
    """The names and values. A member of an enum stands for its value."""
    items = cast("Mapping[str, Any]", values).items() if hasattr(values, "items") else cast("Any", values)
    return [(plain(name), plain(value)) for name, value in items]


def encode(query: Query) -> str:
    """A list repeats its name, and None leaves it out."""
    parts: list[str] = []
    for name, given in pairs(query):
        if hasattr(given, "items"):
            raise TypeError(f'{name}: a query or form has no dict. Use a name for each value, such as "{name}[key]"')
        for value in (
            (given,) if isinstance(given, str | bytes) or not hasattr(given, "__iter__") else map(plain, given)
        ):
            if value is not None:
                value = str(value).lower() if isinstance(value, bool) else value
                parts.append(f"{quote(name, '')}={quote(value if isinstance(value, bytes) else str(value), '')}")
    return "&".join(parts)
