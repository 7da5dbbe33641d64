import assert from "node:assert/strict";
import { test } from "node:test";
import { Decode, handler, Permanent, Retry, Snooze } from "hourhand";
import { TestHost } from "hourhand/testing";
import { attempt, bytes } from "./helpers.js";

const host = new TestHost();
const throwing = (value) => attempt(() => Promise.reject(value));

test("payloads and results are JSON with exact integers, or bytes", async () => {
  const echo = handler("echo", (payload) => [payload]);
  const received = async (text) => (await host.run(echo, bytes(text))).result[0];
  assert.equal(await received(""), null);
  assert.equal(await received("9007199254740993"), 9007199254740993n);
  assert.deepEqual(
    await received('[9007199254740991, -9007199254740993, 0.12345678901234567, 1234567890123456.5, 1e300, "\\ud800"]'),
    [9007199254740991, -9007199254740993n, 0.12345678901234566, 1234567890123456.5, 1e300, "\ud800"],
  );
  assert.deepEqual(
    Object.entries(
      await received('{"a\\" 12345678901234567":"\\\\","__proto__":18446744073709551615,"b":" 12345678901234567"}'),
    ),
    [
      ['a" 12345678901234567', "\\"],
      ["__proto__", 18446744073709551615n],
      ["b", " 12345678901234567"],
    ],
  );
  for (let spaces = 0; spaces < 32; spaces++) {
    const text = `["${"1".repeat(spaces)}",${" ".repeat(spaces)}9007199254740993]`;
    assert.equal((await received(text))[1], 9007199254740993n, text);
  }
  for (const payload of [bytes("tea"), bytes("012345678901234567"), new Uint8Array([34, 255, 34])]) {
    const run = await host.run(echo, payload);
    assert.deepEqual([run.outcome, run.message.split(":")[0]], ["decode", "the payload is not JSON"]);
  }
  const reverse = handler("reverse", { payload: "bytes" }, (payload) => payload.reverse());
  assert.deepEqual((await host.run(reverse, bytes("12"))).result, bytes("21"));
  assert.equal((await attempt(() => {})).result, undefined);
  assert.equal((await attempt(() => null)).result, null);

  const cycle = { big: 1n };
  cycle.self = cycle;
  for (const result of [cycle, () => {}]) {
    const run = await attempt(() => result);
    assert.equal(run.outcome, "permanent");
    assert.throws(() => run.result, /its outcome is permanent: the result cannot be written as JSON: TypeError/);
  }
});

test("a schema or a function checks the payload", async () => {
  const issues = [{ message: "too few", path: ["items", { key: 0 }] }, { message: "no order" }];
  const validate = async (value) => (value > 0 ? { value: value * 2 } : { issues });
  const schema = Object.assign(() => assert.fail("called as a function"), { "~standard": { validate } });
  const positive = (value) => (value > 0 ? value * 2 : assert.fail(new Error("too few")));
  for (const [payload, message] of [
    [schema, "invalid payload: items.0: too few; no order"],
    [positive, "invalid payload: too few"],
  ]) {
    const checked = handler("checked", { payload }, (value) => (value === 2 ? value : assert.fail("a bug")));
    assert.equal((await host.run(checked, 1)).result, 2);
    assert.equal((await host.run(checked, 2)).outcome, "retry");
    const run = await host.run(checked, 0);
    assert.deepEqual([run.outcome, run.message], ["decode", message]);
  }
});

test("what is thrown decides the outcome", async () => {
  const cause = new Error("connect: refused", { cause: "refused" });
  const cycle = new Error("round");
  cycle.cause = cycle;
  const cyclic = {};
  cyclic.self = cyclic;
  for (const [thrown, outcome, message, afterMs, logs] of [
    [new Retry("no bank", { cause }), "retry", "no bank: connect: refused", undefined, 0],
    [new Retry("busy", { after: "1m30s" }), "retry", "busy", 90_000, 0],
    [new Retry("busy", { after: -5 }), "retry", "busy", 0, 0],
    [new Permanent("half \ud83c"), "permanent", "half \ufffd", undefined, 0],
    [new Permanent(`x${"🍵".repeat(5_000)}`), "permanent", `x${"🍵".repeat(4_095)}\ufffd`, undefined, 0],
    [new Decode("no order"), "decode", "no order", undefined, 0],
    [new Snooze(1), "snooze", undefined, 1_000, 0],
    [new Snooze(1_500.2), "snooze", undefined, 1_501, 0],
    [new TypeError("a bug", { cause }), "retry", "TypeError: a bug: connect: refused", undefined, 2],
    [new DOMException("late", "TimeoutError"), "retry", "TimeoutError: late", undefined, 1],
    [new Error(), "retry", "Error", undefined, 1],
    [cycle, "retry", "round", undefined, 1],
    ["text", "retry", "text", undefined, 0],
    [undefined, "retry", "undefined", undefined, 0],
    [Symbol("s"), "retry", "Symbol(s)", undefined, 0],
    [{ tag: "snooze", val: 5n }, "retry", '{"tag":"snooze","val":5}', undefined, 0],
    [cyclic, "retry", "[a value that can't be written as text]", undefined, 0],
  ]) {
    const run = await throwing(thrown);
    assert.deepEqual([run.outcome, run.message, run.afterMs, run.logs.length], [outcome, message, afterMs, logs]);
    assert.equal(run.error, thrown);
  }
  const { logs } = await throwing(new TypeError("a bug"));
  assert.match(logs[0].message, /^TypeError: a bug\n +at .*handler\.test\.js:\d+/);
  assert.throws(() => new Retry("busy", 5_000), /options of Retry: expected an object with some of after, cause/);
  assert.throws(() => new Snooze("soon"), /Snooze: expected milliseconds, or a duration .*, got "soon"/);
});

test("the job has its facts, and its methods work without it", async () => {
  const dueAt = new Date("2026-01-01T00:00:00.123Z");
  const meta = { tenant: "t", "hourhand.scheduled_for": "2026-01-01T01:00:00+01:00" };
  const options = { id: "7", attempt: 2, dueAt, meta, traceparent: "00-ab", secrets: { key: "k" } };
  const facts = handler("facts", { maxAttempts: 2, timeout: "1h" }, (_, job) => {
    const { log, progress, secret, remainingMs } = job;
    assert.deepEqual([job.id, job.kind, job.queue, job.isLastAttempt], ["7", "facts", "facts", true]);
    assert.deepEqual([job.dueAt, job.enqueuedAt, job.meta, job.metaAll], [dueAt, dueAt, meta, Object.entries(meta)]);
    assert.deepEqual([job.scheduledFor, job.traceparent], [meta["hourhand.scheduled_for"], "00-ab"]);
    assert.ok(remainingMs() > 30_000 && job.deadline > new Date());
    assert.throws(() => secret("toString"), { name: "Refused", reason: "denied" });
    log.warn("half \ud83c", { id: 7n }, { error: new RangeError("far") }, undefined);
    log.info("/%d0%b0 %s", 1, new Map([[1, new Set([NaN, 2n ** 64n])]]));
    const ids = new Set([7, 8]).keys();
    log.debug(ids, { ids }, new Headers({ a: "b" }), new URLSearchParams("c=d"), Uint8Array.of(9));
    assert.deepEqual([...ids], [7, 8]);
    log.error(new RangeError("far", { cause: { code: 7 } }));
    for (const percent of [-1, NaN, 33.9, 300]) progress(percent);
    return secret("key");
  });
  const run = await new TestHost(options).run(facts);
  assert.equal(run.result, "k");
  assert.match(run.logs.pop().message, /^RangeError: far\n +at .*\ncaused by \{"code":7\}$/s);
  assert.deepEqual(run.logs, [
    { level: "warn", message: 'half \ufffd {"id":7} {"error":"RangeError: far"} undefined' },
    { level: "info", message: '/%d0%b0 %s 1 [[1,["NaN","18446744073709551616"]]]' },
    { level: "debug", message: '{} {"ids":{}} [["a","b"]] [["c","d"]] [9]' },
  ]);
  assert.deepEqual(
    run.progress.map(({ percent }) => percent),
    [0, 0, 33, 100],
  );
  assert.throws(() => new TestHost({ secret: {} }), /options of TestHost: expected one of .*, got "secret"/);
});

test("retryDelay is the backoff at least, and two hours more at most", async (t) => {
  t.mock.method(Date, "now", () => Date.parse("2026-01-01T00:00:00Z"));
  await new TestHost({ backoff: "30s" }).enter(({ retryDelay }) => {
    for (const asked of [undefined, null, 0, NaN, "0", "", "soon", "2100.5"]) assert.equal(retryDelay(asked), 30_000);
    const dates = ["Thu, 01 Jan 2026 00:05:00 GMT", "Thursday, 01-Jan-26 00:05:00 GMT", "Thu Jan  1 00:05:00 2026"];
    for (const asked of [300_000, " 300", ...dates]) assert.equal(retryDelay(asked), 300_000, asked);
    for (const asked of [Infinity, "9".repeat(400)]) assert.equal(retryDelay(asked), 7_230_000);
  });
});
