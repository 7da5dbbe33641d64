"""Other HTTP libraries send through the runner."""

import asyncio
import gzip
import http.client
import io
import re
import socket
import subprocess
import sys
import urllib.request
from datetime import timedelta
from enum import Enum
from pathlib import Path

import httpx
import pytest
import requests
import urllib3

from hourhand import HttpError, _host, handler
from hourhand.http import _transports, adapters
from hourhand.http.testing import FakeHttp
from hourhand.testing import Answer, TestHost

URL = "https://a.example/b?c=1"
UNTRUSTED = "its certificate is not one to be trusted for this name"


@pytest.fixture(autouse=True)
def no_network(monkeypatch):
    monkeypatch.setattr(socket, "getaddrinfo", lambda *address: pytest.fail(f"looked up {address}"))


@pytest.fixture
def serve(monkeypatch):
    """Gives or raises these answers in turn, and returns the list of requests."""

    def serve(*answers):
        rest = list(answers)

        def answer(request):
            if isinstance(rest[0], HttpError):
                raise rest.pop(0)
            return rest.pop(0)

        monkeypatch.setattr(_host, "http", FakeHttp(answer))
        return _host.http.requests

    with adapters.active():
        yield serve


@pytest.mark.parametrize("client", [requests.Session, lambda: httpx.Client(follow_redirects=True)])
def test_redirects_cookies_gzip_and_uploads_are_the_librarys_own(serve, client):
    sent = serve(
        Answer(303, headers=[("Location", "/next"), ("Set-Cookie", "a=1"), ("Set-Cookie", "b=2")]),
        Answer(201, headers={"Content-Encoding": "gzip", "X-Id": "7"}, body=gzip.compress(b'{"ok": true}')),
        Answer(404, body="none"),
        Answer(headers={"Content-Length": "99"}),
    )
    with client() as session:
        response = session.post(URL, files={"file": ("a.txt", b"x" * 200_000)}, timeout=3)
        assert (response.status_code, response.json(), response.headers["X-ID"]) == (201, {"ok": True}, "7")
        assert (str(response.url), len(response.history)) == ("https://a.example/next", 1)
        with pytest.raises((requests.HTTPError, httpx.HTTPStatusError), match="Not Found"):
            session.get("http://[::1]:81/ü", auth=("user", "pass"), timeout=None).raise_for_status()
        assert session.head(URL).headers["content-length"] == "99"

    assert [(request.method, request.url) for request in sent[:2]] == [("POST", URL), ("GET", "https://a.example/next")]
    assert b"x" * 200_000 in sent[0].body
    assert sent[0].header("content-type").startswith("multipart/form-data; boundary=")
    assert (sent[0].timeout, sent[2].timeout) == (timedelta(seconds=3), None)
    assert (sent[1].header("cookie"), sent[1].body) == ("a=1; b=2", b"")
    assert (sent[2].url, sent[2].header("authorization")) == ("http://[::1]:81/%C3%BC", "Basic dXNlcjpwYXNz")


def test_streams_are_sent_and_received_whole(serve):
    sent = serve(*[Answer(body="a\nb\n")] * 6)

    async def post():
        async with httpx.AsyncClient() as client:
            return await client.post(URL, content=b"xy")

    assert list(requests.post(URL, data=iter([b"x", "y"]), stream=True).iter_lines()) == [b"a", b"b"]
    assert requests.put(URL, data=io.BytesIO(b"xy"), stream=True).raw.read() == b"a\nb\n"
    with httpx.stream("POST", URL, content=iter([b"x", b"y"])) as response:
        assert list(response.iter_lines()) == ["a", "b"]
    assert asyncio.run(post()).text == "a\nb\n"
    # A connection that is not given back would make the second request fail.
    pool = urllib3.PoolManager(maxsize=1, block=True)
    for _ in range(2):
        assert pool.request("POST", URL, body="xy", preload_content=False, pool_timeout=0).read() == b"a\nb\n"
    assert [request.body for request in sent] == [b"xy"] * 6


def test_the_longer_of_two_timeouts_applies(serve):
    sent = serve(*[Answer()] * 5)
    for timeout in ((3, 1), (1, 3), urllib3.Timeout(read=3), (3, None)):
        requests.get(URL, timeout=timeout)
    httpx.get(URL, timeout=httpx.Timeout(1, connect=3))
    assert [request.timeout and request.timeout.seconds for request in sent] == [3, 3, 3, None, 3]


def test_the_standard_library_sends(serve):
    sent = serve(Answer(302, headers={"Location": "/d"}), Answer(json=[1]), Answer(404, body="none"), Answer(201))
    with urllib.request.urlopen(URL, data=b"a=1", timeout=2) as response:
        assert (response.url, response.read()) == ("https://a.example/d", b"[1]")
        assert response.headers["Content-Type"] == "application/json"
    with pytest.raises(urllib.error.HTTPError, match="404: Not Found") as error:
        urllib.request.urlopen("http://a.example:81")
    assert error.value.read() == b"none"
    connection = http.client.HTTPSConnection("a.example")
    connection.connect()
    connection.request("PUT", "/e", "body")
    assert connection.getresponse().status == 201
    connection.putrequest("GET", "/")
    with pytest.raises(OSError, match="no sockets"):
        connection.endheaders()

    assert [request.url for request in sent[2:]] == ["http://a.example:81/", "https://a.example/e"]
    assert (sent[0].method, sent[0].body, sent[0].timeout) == ("POST", b"a=1", timedelta(seconds=2))
    assert sent[0].header("accept-encoding") == "identity"


@pytest.mark.parametrize(
    ("kind", "why", "of_requests", "of_httpx", "of_urllib"),
    [
        ("denied", "denied", requests.ConnectionError, httpx.ConnectError, urllib.error.URLError),
        ("connection", "connection refused", requests.ConnectionError, httpx.ConnectError, urllib.error.URLError),
        ("connection", "the connection broke", requests.ConnectionError, httpx.ReadError, ConnectionError),
        ("connection", UNTRUSTED, requests.exceptions.SSLError, httpx.ConnectError, urllib.error.URLError),
        ("connection", "TLS: send a certificate", requests.ConnectionError, httpx.ReadError, ConnectionError),
        ("timed_out", "no connection in time", requests.ConnectTimeout, httpx.ConnectTimeout, urllib.error.URLError),
        ("timed_out", "not done within 5 ms", requests.ReadTimeout, httpx.ReadTimeout, TimeoutError),
        ("response", "no HTTP", requests.ConnectionError, httpx.RemoteProtocolError, ConnectionError),
        ("limit", "too many bytes", requests.ConnectionError, httpx.ReadError, ConnectionError),
        ("invalid", "not valid", requests.ConnectionError, httpx.LocalProtocolError, urllib.error.URLError),
    ],
)
def test_failures_have_the_librarys_types(serve, kind, why, of_requests, of_httpx, of_urllib):
    serve(*[HttpError(kind, why)] * 3)
    for get, error in ((requests.get, of_requests), (httpx.get, of_httpx), (urllib.request.urlopen, of_urllib)):
        with pytest.raises(error, match=f"GET https://a.example: {why}"):
            get(URL)


@pytest.mark.parametrize("why", ["the connection broke", "TLS: cannot decrypt peer's message", "out of reach"])
def test_urllib3_repeats_a_post_only_if_it_has_not_left(serve, why):
    session = requests.Session()
    session.mount("https://", requests.adapters.HTTPAdapter(max_retries=urllib3.Retry(5, status_forcelist=[503])))
    serve(Answer(503), Answer(204))
    assert session.get(URL).status_code == 204
    sent = serve(HttpError("connection", "connection refused"), HttpError("connection", why))
    with pytest.raises(requests.ConnectionError, match=why):
        session.post(URL)
    assert len(sent) == 2


def test_the_words_for_a_request_that_has_not_left_are_the_runners():
    path = Path(__file__).parents[3] / "runner/crates/sandbox/src/capabilities/http/request_phases.rs"
    source = path.read_text()
    arms = re.findall(r'^ +(Error::.*) => [{\s]*\(\s*Fault::(\w+),\s+"(.*)",?\s*\)', source, re.MULTILINE)
    assert [(codes, fault) for codes, fault, words in arms if words in _transports._NOT_SENT] == [
        ("Error::ConnectionTimeout", "TimedOut"),
        ("Error::DnsError { .. } | Error::DestinationNotFound", "Connection"),
        ("Error::ConnectionRefused", "Connection"),
        ("Error::TlsCertificateError", "Connection"),
    ]


@pytest.mark.parametrize("client", [requests.Session, lambda: httpx.Client(follow_redirects=True)])
def test_headers_have_the_bytes_that_the_library_would_send(serve, client):
    sent = serve(Answer(302, headers={"Location": "/ü€"}), Answer())
    Word = Enum("Word", {"A": "a"}, type=str)
    client().get(URL, headers={"X-Name": "ü€".encode(), "X-Word": Word.A})
    assert sent[1].url == "https://a.example/%C3%BC%E2%82%AC"
    assert [sent[1].header(name) for name in ("x-name", "x-word")] == ["ü€", "a"]


@pytest.mark.parametrize(
    ("call", "words"),
    [
        (lambda: requests.get(URL, cert="client.pem"), "client certificate"),
        (lambda: urllib3.PoolManager(cert_file="client.pem").request("GET", URL), "client certificate"),
        (lambda: urllib3.PoolManager(assert_fingerprint="ab").request("GET", URL), "fingerprint"),
        (lambda: requests.get(URL, proxies={"https": "http://p.example"}), "cannot choose a proxy"),
        (lambda: requests.get("http://a.example", proxies={"http": "http://p.example"}), "cannot choose a proxy"),
        (lambda: httpx.get(URL, proxy="http://p.example"), "cannot choose a proxy"),
        (lambda: through_proxy("https").open(URL), "cannot choose a proxy"),
        (lambda: through_proxy("http").open("http://p.example.example"), "cannot choose a proxy"),
        (lambda: httpx.Client(transport=httpx.HTTPTransport(uds="server.sock")).get(URL), "Unix sockets"),
        (lambda: requests.get(URL, headers={"X-Name": "ü"}), "the header X-Name: expected ASCII, or bytes in UTF-8"),
        (lambda: httpx.get(URL, headers={"X-Name": b"\xfc"}), "the header X-Name: expected ASCII, or bytes in UTF-8"),
        (lambda: requests.get(URL, headers={"Host": "b.example"}), "Host is the runner's"),
    ],
)
def test_what_the_runner_cannot_honour_is_refused(serve, call, words):
    sent = serve()
    with pytest.raises((OSError, httpx.HTTPError, urllib3.exceptions.HTTPError), match=words):
        call()
    assert sent == []


def through_proxy(scheme):
    return urllib.request.build_opener(urllib.request.ProxyHandler({scheme: "http://p.example"}))


def test_a_certificate_error_explains_that_verify_has_no_effect(serve):
    serve(HttpError("connection", UNTRUSTED))
    with pytest.raises(requests.exceptions.SSLError, match="`verify` has no effect"):
        requests.get(URL, verify=False)


@pytest.mark.parametrize("url", [URL, "http://a.example/b"])
def test_the_proxy_of_the_machine_changes_nothing(serve, monkeypatch, url):
    for name in ("http_proxy", "https_proxy"):
        monkeypatch.setenv(name, "http://p.example:3128")
    sent = serve(*[Answer()] * 3)
    for get in (requests.get, httpx.get, urllib.request.build_opener().open):
        get(url)
    assert [request.url for request in sent] == [url] * 3


def test_libraries_are_patched_only_during_a_run():
    def state():
        methods = (urllib3.HTTPConnectionPool._make_request, httpx.HTTPTransport.handle_request)
        return *methods, http.client.HTTPSConnection.connect, list(sys.meta_path)

    before = state()
    session, client = requests.Session(), httpx.Client()

    @handler
    def http_libraries(payload, job):
        return [session.get(URL).json(), client.get(URL).json()]

    run = TestHost(http=lambda request: Answer(json=7)).run(http_libraries)
    assert (run.result, len(run.requests)) == ([7, 7], 2)
    assert state() == before


def test_libraries_work_in_a_python_without_ssl_and_sockets():
    script = """
import sys
sys.modules["_ssl"] = None
from hourhand import _host
from hourhand.http import adapters, testing
adapters.install()
_host.http = testing.FakeHttp(lambda request: testing.Answer(json={"id": "cus_1", "object": "customer"}))
import asyncio, socket, ssl, urllib.request
socket.getaddrinfo = None
import httpx, pytest, stripe

for http_client in (None, stripe.HTTPXClient(allow_sync_methods=True), stripe.UrllibClient()):
    customers = stripe.StripeClient("sk_test_1", http_client=http_client).v1.customers
    assert customers.create({"name": "Ada"}).id == "cus_1"
    sent = _host.http.requests.pop()
    assert (sent.url, sent.body) == ("https://api.stripe.com/v1/customers", b"name=Ada")
assert httpx.get("https://a.example").json()["id"] == "cus_1"
assert "httpcore" not in sys.modules
with pytest.raises(httpx.HTTPError, match="cannot choose a proxy"):
    httpx.get("https://a.example", proxy="http://p.example")
with pytest.raises(httpx.HTTPError, match="client certificate"):
    httpx.Client(cert="client.pem")
with pytest.raises(ssl.SSLError, match="client certificate"):
    ssl.create_default_context().load_cert_chain("client.pem")
"""
    subprocess.run([sys.executable, "-c", script], cwd=Path(__file__).parent.parent, check=True)
