"""HTTP. The server echoes {method, path, headers, body}, but for /status/N, /redirect, /gzip, /bytes and /slow."""

import asyncio
import gzip
import http.client
import json
from urllib.error import HTTPError
from urllib.parse import urlencode, urlsplit
from urllib.request import HTTPCookieProcessor, Request, build_opener, urlopen


def get_json(echo: str) -> object:
    with urlopen(f"{echo}/items?q=%C3%A9", timeout=30) as response:
        return [response.status, response.reason, response.headers.get_content_type(), json.load(response)["path"]]


def post_json(echo: str) -> object:
    request = Request(
        echo, json.dumps({"name": "Zoë"}).encode(), {"Content-Type": "application/json", "Authorization": "Bearer t"}
    )
    seen = json.load(urlopen(request))
    return [seen["method"], seen["body"], seen["headers"]["authorization"], seen["headers"]["content-length"]]


def post_form(echo: str) -> object:
    seen = json.load(urlopen(echo, urlencode({"scope": "a b"}).encode()))
    return [seen["body"], seen["headers"]["content-type"]]


def error_status(echo: str) -> object:
    try:
        urlopen(f"{echo}/status/429")
    except HTTPError as error:
        return [error.code, str(error), error.read().decode()]


def redirects(echo: str) -> object:
    return urlsplit(urlopen(f"{echo}/redirect").url).path


def compressed_answer(echo: str) -> object:
    response = urlopen(Request(f"{echo}/gzip", headers={"Accept-Encoding": "gzip"}))
    return [response.headers["Content-Encoding"], gzip.decompress(response.read()).decode()]


def download(echo: str) -> object:
    with urlopen(f"{echo}/bytes") as response:
        return [chunk.hex() for chunk in iter(lambda: response.read(3), b"")]


def request_timeout(echo: str) -> object:
    try:
        return urlopen(f"{echo}/slow", timeout=0.05).status
    except TimeoutError:
        return "late"


def cookie_session(echo: str) -> object:
    opener = build_opener(HTTPCookieProcessor())
    opener.open(echo).close()
    return json.load(opener.open(echo))["headers"]["cookie"]


def plain_connection(echo: str) -> object:
    connection = http.client.HTTPConnection(urlsplit(echo).netloc)
    connection.request("PATCH", "/items/1", "text", {"X-Tag": "a"})
    seen = json.load(connection.getresponse())
    connection.close()
    return [seen["method"], seen["body"], seen["headers"]["x-tag"]]


def head_and_delete(echo: str) -> object:
    head = urlopen(Request(echo, method="HEAD"))
    return [
        head.headers.get_all("Set-Cookie"),
        len(head.read()),
        urlopen(Request(f"{echo}/status/204", method="DELETE")).status,
    ]


async def parallel_calls(echo: str) -> object:
    responses = await asyncio.gather(*(asyncio.to_thread(urlopen, f"{echo}/{n}") for n in range(3)))
    return [json.load(response)["path"] for response in responses]
