"""The client `job.http`."""

from datetime import datetime, timedelta, timezone
from enum import Enum

import pytest

from hourhand import HttpError, _host, handler
from hourhand.http import Http
from hourhand.http.testing import FakeHttp
from hourhand.testing import Answer, TestHost

URL = "https://a.example/b/c?d"
http = Http()


@pytest.fixture
def serve(monkeypatch):
    """Gives these answers in turn, and returns the list of requests."""

    def serve(*answers):
        rest = iter(answers)
        monkeypatch.setattr(_host, "http", FakeHttp(lambda _: next(rest)))
        return _host.http.requests

    return serve


def redirect(status, location):
    return Answer(status, headers={"Location": location})


def test_a_request_has_its_query_headers_body_and_timeout(serve):
    sent = serve(*[Answer()] * 8)
    http.post(URL, params={"a&b": "c d=€", "n": [1, 2], "no": None, "yes": True}, json={"ü": 1}, timeout="2s")
    http.put(URL, headers=[("Content-Type", "text/x"), ("X", "1"), ("X", "2")], json=[], timeout=0.25)
    http.patch(URL, form={"a b": "c&d", "items[0]": 7})
    http.delete(URL, body="ü")
    http.head(URL)
    http.get(URL)
    http.request("PURGE", URL, body=bytearray(range(256)) * 700)

    assert [request.method for request in sent] == ["POST", "PUT", "PATCH", "DELETE", "HEAD", "GET", "PURGE"]
    assert sent[0].url == URL + "&a%26b=c%20d%3D%E2%82%AC&n=1&n=2&yes=true"
    assert (sent[0].json(), sent[0].header("Content-Type")) == ({"ü": 1}, "application/json")
    assert [request.timeout for request in sent[:3]] == [timedelta(seconds=2), timedelta(milliseconds=250), None]
    assert (sent[1].headers, sent[1].body) == ([("Content-Type", "text/x"), ("X", "1"), ("X", "2")], b"[]")
    assert sent[2].body == b"a%20b=c%26d&items%5B0%5D=7"
    assert sent[2].header("content-type") == "application/x-www-form-urlencoded"
    assert (sent[3].headers, sent[3].body) == ([], "ü".encode())
    assert sent[6].body == bytes(range(256)) * 700


@pytest.mark.parametrize(
    ("url", "sent"),
    [
        ("https://a.example", "https://a.example/"),
        ("HTTP://A.example:80?x", "http://A.example:80/?x"),
        ("https://a.example/b c?d=ü&e=%20#part", "https://a.example/b%20c?d=%C3%BC&e=%20"),
        ("https://[::1]:8080/x", "https://[::1]:8080/x"),
        ("https://a.example:/", "https://a.example:/"),
        ("https://a.example\\@b.example/", "https://a.example/%5C@b.example/"),
    ],
)
def test_a_url_is_encoded(serve, url, sent):
    requests = serve(Answer())
    http.get(url)
    assert requests[0].url == sent


@pytest.mark.parametrize(
    ("url", "words"),
    [
        ("user:hunter2@a.example/x", "begins with https://"),
        ("ftp://user:hunter2@a.example/", "begins with https://"),
        ("https:/user:hunter2@a.example/", "begins with https://"),
        ("https:///user:hunter2@a.example/", "names no host"),
        ("https://user:hunter2@a.example/", "into a header"),
        ("https://hunter2%40a.example/", "ASCII"),
        ("https://bücher.example/", "xn--bcher-kva"),
        ("https://user:hunter2", "from 1 to 65535"),
        ("https://[::1]hunter2", "from 1 to 65535"),
        ("https://a.example:0/", "from 1 to 65535"),
        ("https://[::1]:65536/", "from 1 to 65535"),
        ("https://a.example:+80/", "from 1 to 65535"),
    ],
)
def test_a_wrong_url_is_refused_without_its_password(serve, url, words):
    serve(redirect(302, url))
    for first in (url, URL):
        with pytest.raises(HttpError, match=words) as error:
            http.get(first, follow_redirects=1)
        assert error.value.kind == "invalid"
        assert "hunter2" not in repr(error.value)


@pytest.mark.parametrize(
    ("options", "error", "words"),
    [
        ({"method": "G T"}, HttpError, "is no method"),
        ({"method": "TRACE"}, HttpError, "not allowed"),
        ({"timeout": 0}, HttpError, "timeout of 0"),
        ({"json": {1, 2}}, HttpError, "cannot be written as JSON"),
        ({"headers": {"Host": "b.example"}}, HttpError, "Host is the runner's"),
        ({"headers": {"a": "b\r\nc: d"}}, HttpError, "no header field"),
        ({"headers": {"a": "b" * 40_000}}, HttpError, "32 KiB"),
        ({"headers": {"content-length": "5"}}, HttpError, "no body"),
        ({"headers": {"x-count": 5}}, TypeError, "x-count: expected a str"),
        ({"headers": {"a": "\ud800"}}, ValueError, "surrogate"),
        ({"body": {"a": 1}}, TypeError, "json= or form="),
        ({"body": b"", "json": 1}, TypeError, "one of json, form and body"),
        ({"form": {"a": {"b": 1}}}, TypeError, r"a\[key\]"),
        ({"follow_redirects": True}, TypeError, "such as 5"),
        ({"follow_redirects": 1, "follow_preserving_redirects": 1}, TypeError, "got both"),
    ],
)
def test_a_wrong_request_is_not_sent(serve, options, error, words):
    sent = serve()
    with pytest.raises(error, match=words):
        http.request(**{"method": "GET", "url": URL, **options})
    assert sent == []


def test_a_response_has_headers_text_and_json(serve):
    headers = [("Set-Cookie", "a=1"), ("Set-Cookie", "b=2"), ("X-At", "12:30"), ("Connection", "close")]
    serve(Answer(201, headers=headers, body='{"a": "ü"}'), Answer(body=b"\xff"))
    response = http.get(URL)
    assert (response.status, response.is_success) == (201, True)
    assert (response.text, response.json()) == ('{"a": "ü"}', {"a": "ü"})
    assert response.header_items == [("set-cookie", "a=1"), ("set-cookie", "b=2"), ("x-at", "12:30")]
    assert response.headers == {"set-cookie": "a=1", "x-at": "12:30"}
    assert [response.header(name) for name in ("SET-COOKIE", "x-at", "cookie")] == ["a=1", "12:30", None]
    assert response.raise_unless_success() is response

    binary = http.get(URL)
    for read in (binary.json, lambda: binary.text):
        with pytest.raises(HttpError, match="^GET https://a.example: the response is no") as error:
            read()
        assert error.value.kind == "decode"


def test_a_body_is_read_in_pieces_and_may_break_off(monkeypatch):
    class Pieces(_host.Http):
        rest = [(b"b", True), (b"c", False), (b"b", True)]

        def send(self, request):
            return self.Response(200, "", b"a", True)

        def read(self):
            if not self.rest:
                raise _host.Err(self.Fault_Response("the response ends in the middle"))
            return self.rest.pop(0)

    monkeypatch.setattr(_host, "http", Pieces())
    assert http.get(URL).body == b"abc"
    with pytest.raises(HttpError, match="ends in the middle"):
        http.get(URL)


def test_a_status_raises_on_request(serve):
    serve(Answer(503, body=" x" + "ü" * 200), Answer(404), redirect(302, "/secret"), Answer(304))
    with pytest.raises(HttpError) as error:
        http.get(URL).raise_for_status()
    assert (error.value.kind, error.value.status) == ("status", 503)
    assert str(error.value) == "GET https://a.example: status 503: x" + "ü" * 99
    for words in ("status 404$", "status 302, a redirect that is not followed", "status 304, expected 200 to 299"):
        response = http.get(URL)
        with pytest.raises(HttpError, match=words):
            response.raise_unless_success()
    assert response.raise_for_status() is response


@pytest.mark.parametrize(
    ("value", "seconds"),
    [
        (" 120", 120),
        ("Fri, 01 Jan 2027 00:01:00 GMT", 60),
        ("Friday, 01-Jan-27 00:01:00 GMT", 60),
        ("Fri Jan  1 00:01:00 2027", 60),
        ("Friday, 01-Jan-78 00:00:00 GMT", 0),
        ("Fri, 01 Jan 2027 00:01:00 CET", None),
        ("Fri, 32 Jan 2027 00:01:00 GMT", None),
        ("Friday, 01-Jan-2027 00:01:00 GMT", None),
        ("Fri Jan  1 00:01:00 27", None),
        ("-5", None),
        ("²", None),
        ("9" * 30, None),
        ("", None),
    ],
)
def test_retry_after_is_seconds_or_a_date(serve, monkeypatch, value, seconds):
    now = int(datetime(2027, 1, 1, tzinfo=timezone.utc).timestamp())
    monkeypatch.setattr(_host, "now_ns", lambda: now * 10**9)
    serve(Answer(429, headers={"Retry-After": value}))
    assert http.get(URL).retry_after == (None if seconds is None else timedelta(seconds=seconds))


@pytest.mark.parametrize(
    ("location", "url"),
    [
        ("https://x.example/y", "https://x.example/y"),
        ("//x.example/y", "https://x.example/y"),
        ("/y z?z#f", "https://a.example/y%20z?z"),
        ("y", "https://a.example/b/y"),
        ("../y/./z/..", "https://a.example/y/"),
        ("/../../y", "https://a.example/y"),
        ("?e", "https://a.example/b/c?e"),
        ("", URL),
        ("./y:z", "https://a.example/b/y:z"),
        ("/\\x.example", "https://a.example/%5Cx.example"),
    ],
)
def test_a_redirect_keeps_credentials_only_for_the_same_target(serve, location, url):
    sent = serve(redirect(302, location), Answer(204))
    headers = {"Authorization": "a", "Cookie": "b", "X": "c"}
    assert http.get(URL, headers=headers, follow_redirects=1).status == 204
    assert sent[1].url == url
    assert dict(sent[1].headers) == (headers if "//a.example" in url else {"X": "c"})


@pytest.mark.parametrize("status", [301, 302, 303, 307, 308])
def test_a_redirect_keeps_method_and_body_by_its_status(serve, status):
    preserves = status >= 307
    for method, keeps in (("POST", preserves), ("PUT", status != 303)):
        sent = serve(redirect(status, "/y"), Answer())
        http.request(method, URL, json=1, follow_redirects=3)
        expected = (method, b"1", "application/json") if keeps else ("GET", b"", None)
        assert (sent[1].method, sent[1].body, sent[1].header("content-type")) == expected
    serve(redirect(status, "/y"), redirect(status, "/y"), Answer())
    assert http.post(URL).status == status
    assert http.post(URL, follow_preserving_redirects=3).status == (200 if preserves else status)


def test_redirects_are_counted(serve):
    serve(*[redirect(302, "/again")] * 3)
    with pytest.raises(HttpError, match="GET https://a.example: more than 2 redirects"):
        http.get(URL, follow_redirects=2)


@pytest.mark.parametrize("kind", ["denied", "invalid", "limit", "timed_out", "connection", "response"])
def test_a_failed_request_is_a_retry(kind):
    kinds = []

    def fail(request):
        raise HttpError(kind, "why")

    @handler(kind=f"http_{kind}")
    def call(payload, job):
        try:
            job.http.get(URL)
        except HttpError as error:
            kinds.append(error.kind)
            raise

    run = TestHost(http=fail).run(call)
    assert (run.outcome, kinds) == ("retry", [kind])
    assert run.message.endswith("GET https://a.example: why")
    assert "pass http= to TestHost" in TestHost().run(call).message


def test_a_member_of_an_enum_is_sent_as_its_value(serve):
    Word = Enum("Word", {"A": "a", "TYPE": "Content-Type"}, type=str)
    Level = Enum("Level", {"HIGH": 3})
    sent = serve(Answer())
    values = {Word.A: Word.A, "n": [Word.A, Level.HIGH]}
    http.post(URL, params=values, form=values, headers={Word.TYPE: Word.A})
    assert (sent[0].url, sent[0].body) == (f"{URL}&a=a&n=a&n=3", b"a=a&n=a&n=3")
    assert repr(sent[0].headers) == "[('Content-Type', 'a')]"
