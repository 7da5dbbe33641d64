"""Handlers from their definition to their outcome."""

import enum
import functools
import logging
import sys
import traceback
import uuid
from dataclasses import dataclass
from datetime import date, datetime, timedelta, timezone
from decimal import Decimal

import pydantic
import pytest

from hourhand import Decode, Job, Permanent, Retry, Snooze, _runtime, handler, log
from hourhand._handler import handlers
from hourhand.testing import TestHost

NOON = datetime(2030, 1, 2, 12, tzinfo=timezone.utc)


@dataclass
class Order:
    id: int
    total: Decimal


class Mood(enum.Enum):
    GLAD = "glad"


def run(function, payload=None, /, **settings):
    return TestHost().run(handler(kind="k", **settings)(function), payload)


def raising(error):
    def fail():
        raise error

    return run(fail)


def test_the_declaration_holds_only_what_was_given():
    @handler
    def bare(): ...

    assert handlers[-1].declared == {"kind": "bare"}
    handler(alias="old")(bare)
    assert handlers[-1].declared == {"kind": "bare", "alias": "old"}
    lists = {"http": ["https://*.a.b"], "env": ["A"], "secrets": [], "enqueue": ["a", "b_*", "*"]}
    same = {"kind": "k", "max_attempts": 7, "keep_results": True, "state": False, "cron": "0 2 * * MON", "tz": "UTC"}
    handler(timeout="1m30s", memory="64MiB", backoff="exp(15s, 1h, 10%)", **lists, **same)(bare)
    backoff = {"base_ms": 15_000, "max_ms": 3_600_000, "jitter": 0.1}
    assert handlers[-1].declared == {"timeout_ms": 90_000, "memory_bytes": 64 << 20, "backoff": backoff} | lists | same
    handler(cron="every 15s")(bare)
    assert handlers[-1].declared["cron"] == "every 15s"
    for text, numbers in {"none": [0, 0, 0], "fixed(2s)": [2000, 2000, 0.2], "exp(1s,2s,0%)": [1000, 2000, 0]}.items():
        handler(backoff=text)(bare)
        assert list(handlers[-1].declared["backoff"].values()) == numbers


WRONG_SETTINGS = {
    "kind": ["", "a b", "-a", "é", "a\n", "k" * 129, 5],
    "timeout": ["0s", "25h", "3", "1.5s", "3 s", "-3s", -1, True, None, float("nan")],
    "max_attempts": [0, 1001, "5", True, 2.0],
    "backoff": ["", "exp(1s)", "exp(2s, 1s)", "exp(1s, 2s, 101%)", "fixed(1s, 2s)", "exp(1s, 9999d)", "exp(1, 2)"],
    "keep_results": [1],
    "memory": ["64", "1KiB", "5GiB", 64],
    "http": ["https://a.b", ["a.b"], ["https://"], ["https://a.b/c"], ["https://u@a.b"]],
    "env": ["MODE", ["A B"], [5]],
    "enqueue": [["a*b"], ["-*"]],
    "cron": ["0 2 * *", ""],
    "tz": ["UTC"],
    "alias": ["a b", ["old"]],
    "payload": ["bytes", Order, str],
    "retries": [3],
}


@pytest.mark.parametrize("name", WRONG_SETTINGS)
def test_a_wrong_setting_is_named(name):
    def greet(payload): ...

    for value in WRONG_SETTINGS[name]:
        with pytest.raises(ValueError, match=f"^handler greet: .*{name}"):
            handler(**{name: value})(greet)


def test_all_wrong_settings_are_named_at_once():
    with pytest.raises(ValueError, match="timeout: .*'abc'; unknown setting retries.*; max_attempts: .* got 0"):
        handler(kind="k", timeout="abc", retries=3, max_attempts=0)(lambda: None)


def test_a_function_gets_the_arguments_that_it_takes():
    def wrapped(function):
        return functools.wraps(function)(lambda *arguments: function(*arguments))

    assert run(lambda payload, job: [payload, job.id], 7).result == [7, "test"]
    assert run(lambda payload: payload, 7).result == 7
    assert run(lambda job: job.id, b"no JSON").result == "test"
    assert run(lambda: 1, b"no JSON").result == 1
    assert run(wrapped(lambda job: job.id)).result == "test"
    assert run(lambda payload, rate=2: payload * rate, 7).result == 14
    assert run(lambda payload, job=None: job.id).result == "test"


def test_a_function_that_cannot_run_is_refused_at_its_definition():
    async def waits(payload):
        yield

    def yields(payload):
        yield

    for function, words in [
        (waits, "yield"),
        (yields, "yield"),
        (lambda job, payload: None, r"got \(job, payload\)"),
        (lambda a, b, c: None, r"got \(a, b, c\)"),
    ]:
        with pytest.raises(ValueError, match=words):
            handler(kind="k")(function)
    with pytest.raises(ValueError, match="no parameter for it"):
        handler(kind="k", payload=bytes)(lambda job: None)
    with pytest.raises(TypeError, match="kind="):
        handler("greet")
    with pytest.raises(TypeError, match="topmost"):
        TestHost().run(lambda: None)


def test_payloads_are_json_bytes_or_parsed():
    class Model:
        @classmethod
        def model_validate(cls, value):
            return value["id"]

    assert run(lambda payload: [payload]).result == [None]
    assert run(lambda payload: payload, b"\xff", payload=bytes).result_bytes == b"\xff"
    assert run(lambda payload: payload, {"id": 7}, payload=Model).result == 7
    assert run(lambda order: order.id, {"id": 7, "total": 1}, payload=lambda value: Order(**value)).result == 7
    for payload in (b"{", b"NaN", b'"\xff"', "1".encode("utf-16"), b"[" * 200_000):
        assert run(lambda payload: None, payload).outcome == "decode"
    wrong = run(lambda payload: None, {}, payload=Model)
    assert (wrong.outcome, wrong.message) == ("decode", "the payload is not what k takes: KeyError: 'id'")


def test_a_payload_that_is_nested_too_deeply_is_not_parsed():
    assert run(lambda payload: None, b"[" * 500 + b"]" * 500).outcome == "completed"
    assert run(lambda payload: len(payload), [{"\\": '"' + "[" * 600, "": []}] * 600).result == 600
    deep = run(lambda payload: None, b'["\\\\",' + b'{"]":' * 500)
    assert deep.outcome == "decode" and deep.message.endswith("expected at most 500 levels of nesting, got 501")


def test_a_model_of_pydantic_reads_what_it_has_written():
    class Item(pydantic.BaseModel):
        unit_price: Decimal = pydantic.Field(alias="unitPrice")
        tags: set[str]

    class Items(pydantic.BaseModel):
        __root__: list[Item]

    class Rounded(pydantic.BaseModel, json_encoders={Decimal: round}):
        total: Decimal

    item = {"unitPrice": "12345678901234567.10", "tags": ["tea"]}
    assert run(lambda model: model, item, payload=Item).result == item
    assert run(lambda model: model, [item], payload=Items).result == [item]
    assert run(lambda: Rounded(total="1.9")).result == {"total": 2}


def test_results_are_json():
    class Model:
        def model_dump(self, mode, by_alias):
            return {"mode": mode} if by_alias else {}

    values = [Order(7, Decimal("1.10")), NOON, date(2030, 1, 2), uuid.UUID(int=1), Mood.GLAD, Model(), "é\ud800"]
    assert run(lambda: values).result_bytes.decode() == (
        '[{"id":7,"total":"1.10"},"2030-01-02T12:00:00+00:00","2030-01-02",'
        '"00000000-0000-0000-0000-000000000001","glad",{"mode":"json"},"é\\ud800"]'
    )
    assert run(lambda: None).result_bytes == b""
    assert run(lambda: bytearray(b"\0")).result_bytes == b"\0"
    circle = []
    circle.append(circle)
    for value in (float("nan"), [float("inf")], Decimal("NaN"), {1}, [b""], Order, object(), circle):
        failed = run(lambda: value)  # noqa: B023
        assert failed.outcome == "permanent" and "cannot be written as JSON" in failed.message


@pytest.mark.parametrize(
    ("error", "outcome", "message", "after_ms"),
    [
        (Retry("busy"), "retry", "busy", None),
        (Retry("busy", after="1m30s"), "retry", "busy", 90_000),
        (Retry("busy", after=1.1), "retry", "busy", 1100),
        (Retry("busy", after=timedelta(microseconds=1)), "retry", "busy", 1),
        (Retry("busy", after=-5), "retry", "busy", 0),
        (Permanent("no \ud800"), "permanent", "no \\ud800", None),
        (Decode("odd"), "decode", "odd", None),
        (Snooze(0), "snooze", None, 1000),
        (Snooze("2h"), "snooze", None, 7_200_000),
        (KeyError("id"), "retry", "KeyError: 'id'", None),
        (MemoryError(), "retry", "MemoryError", None),
        (SystemExit(0), "retry", "the handler called sys.exit(0). Return a result, or raise Permanent", None),
    ],
)
def test_an_exception_decides_the_outcome(error, outcome, message, after_ms):
    failed = raising(error)
    after = None if after_ms is None else timedelta(milliseconds=after_ms)
    assert (failed.outcome, failed.message, failed.after, failed.error) == (outcome, message, after, error)
    with pytest.raises(AssertionError, match=f"got {outcome}"):
        _ = failed.result


def test_a_traceback_has_only_the_users_frames():
    def fail(job):
        try:
            job.secret("missing")
        except Exception as error:
            raise KeyError("second") from error

    [(level, text)] = run(fail).logs
    assert level == "error" and "Refused: secret" in text and text.endswith("KeyError: 'second'")
    assert [line.split('"')[1] for line in text.splitlines() if line.startswith("  File")] == [__file__] * 2
    assert raising(Permanent("meant")).logs == []


def test_print_and_logging_reach_the_log():
    def talk(job: Job):
        job.log.warning(7)
        log.trace("\ud800")
        print("a", "b\nc")
        logging.getLogger("shop").error("order %d", 7)
        logging.info("kept")
        logging.debug("dropped")
        sys.stdout.write("d\ne")
        sys.stdout.write("...")
        sys.stdout.flush()
        sys.stdout.flush()
        log.info("flushed")
        sys.stderr.buffer.write(b"no newline")

    assert run(talk).logs == [
        ("warn", "7"),
        ("trace", "\\ud800"),
        ("info", "a b\nc"),
        ("error", "order 7"),
        ("info", "kept"),
        ("info", "d\ne..."),
        ("info", "flushed"),
        ("info", "no newline"),
    ]


@pytest.mark.parametrize("secret", ["first\nsecond", "first\nsecond\n", "first\r\nsecond\r\n"])
def test_a_secret_of_several_lines_stays_in_one_piece_for_the_scrubber(secret):
    def talk():
        print(secret)
        print("key", secret, "end")
        print(secret, end="", file=sys.stderr, flush=True)
        logging.error("key %s", secret)
        traceback.print_exception(ValueError(secret))
        raise ValueError(secret)

    # As a runner writes it.
    text = "".join(f"{line.level} {line.message}\n" for line in run(talk).logs)
    assert text.count(secret) == text.count("second") == 6


def test_a_module_needs_one_handler_for_each_kind(monkeypatch):
    monkeypatch.setattr(_runtime, "_by_kind", {})
    monkeypatch.setattr(_runtime, "handlers", [])
    with pytest.raises(ValueError, match="found none"):
        _runtime.declarations()
    for _ in range(2):
        handler(kind="k")(lambda: None)
    monkeypatch.setattr(_runtime, "handlers", handlers[-2:])
    with pytest.raises(ValueError, match="the kind k has two handlers in test_handlers. Rename"):
        _runtime.declarations()
