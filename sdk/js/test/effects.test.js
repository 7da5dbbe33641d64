import assert from "node:assert/strict";
import { test } from "node:test";
import { handler } from "hourhand";
import { TestHost } from "hourhand/testing";
import { attempt, bytes } from "./helpers.js";

const enter = (work, options) => new TestHost(options).enter(work);
const refused = (reason, message) => ({ name: "Refused", reason, message });

test("enqueue passes on every option", async () => {
  const at = new Date("2026-12-24T18:00:00.123Z");
  const mail = handler("mail", () => {});
  const run = await attempt(({ enqueue }) => [
    enqueue("mail"),
    enqueue(
      mail,
      { id: 2n ** 60n },
      { id: "a", queue: "slow", priority: "low", delay: "5m", maxAttempts: 9, timeout: 25 },
    ),
    enqueue("mail", new Uint8Array([255]), {
      at,
      meta: { a: "1", b: undefined },
      idUntil: "started",
      orderingKey: "c7",
    }),
    enqueue("mail", null, { at: -1, meta: new Map([["a", "1"]]), idUntil: "1m", limitKey: "t", batch: "night" }),
    enqueue("mail", undefined, { afterBatch: "night", delay: undefined }),
  ]);
  const plain = { kind: "mail", queue: "mail", priority: "normal", payload: undefined, meta: {} };
  const expected = [
    {},
    { queue: "slow", priority: "low", payload: { id: 2n ** 60n }, delayMs: 300_000, maxAttempts: 9, timeoutMs: 25 },
    {
      payload: new Uint8Array([255]),
      at,
      meta: { a: "1", "hourhand.id_until": "started", "hourhand.ordering_key": "c7" },
    },
    {
      payload: null,
      at: new Date(0),
      meta: { a: "1", "hourhand.id_until": "60000", "hourhand.limit_key": "t", "hourhand.batch": "night" },
    },
    { meta: { "hourhand.after_batch": "night" } },
  ];
  assert.equal(run.result[1], "a");
  assert.deepEqual(
    run.enqueued,
    expected.map((job, index) => ({ ...plain, id: run.result[index], ...job })),
  );
});

test("enqueue refuses wrong options, and what a runner refuses", async () => {
  await enter(({ enqueue }) => {
    for (const [options, message] of [
      [{ ordering_key: "a" }, /expected one of .*orderingKey.*, got "ordering_key"/],
      [{ delay: 1, at: 1 }, /delay or at, got both/],
      [{ delay: "5 min" }, /^delay: /],
      [{ at: new Date("never") }, /^at: /],
      [{ at: "2026-01-01" }, /^at: /],
      [{ priority: "urgent" }, /^priority: /],
      [{ maxAttempts: 2 ** 32 + 1 }, /^maxAttempts: /],
      [{ id: 7 }, /^id: expected a string, got 7/],
      [{ meta: { a: 1 } }, /^meta a: /],
      [{ idUntil: "done" }, /^idUntil/],
    ]) {
      assert.throws(() => enqueue("mail", 1, options), { name: "TypeError", message });
    }
    for (const [options, message] of [
      [{ queue: "a b" }, /invalid name "a b"/],
      [{ id: " a" }, /invalid id/],
      [{ id: "é".repeat(101) }, /invalid id/],
      [{ maxAttempts: 0 }, /attempts/],
      [{ timeout: "25h" }, /timeout/],
      [{ delay: "40000d" }, /100 years/],
      [{ meta: { a: "x".repeat(5_000) } }, /meta of 5001 bytes/],
      [{ meta: { "": "x" } }, /empty meta key/],
      [{ meta: { "hourhand.schedule": "x" } }, /reserved/],
      [{ orderingKey: "" }, /ordering_key: expected/],
      [{ batch: 'a"' }, /batch: expected/],
      [{ orderingKey: "a", limitKey: "b" }, /expected one of them/],
      [{ batch: "a", afterBatch: "a" }, /its own batch/],
      [{ afterBatch: "a" }, /payload/],
    ]) {
      assert.throws(() => enqueue("mail", 1, options), refused("invalid", message));
    }
    assert.throws(() => enqueue("mail", new Uint8Array(2 ** 20 + 1)), refused("invalid", /1 MiB/));
  });
  for (const [most, call] of [
    [2_000, (job) => job.enqueue("mail")],
    [64, (job, n) => job.enqueue(`mail${n}`)],
    [4, (job) => job.enqueue("mail", new Uint8Array(2 ** 20))],
    [200, (job, n) => job.state.get(`k${n}`)],
    [64, (job, n) => job.state.setBytes(`k${n}`, new Uint8Array(2 ** 16))],
    [0, (job) => job.state.setBytes("k", new Uint8Array(2 ** 16 + 1))],
  ]) {
    await enter((job) => {
      for (let n = 0; n < most; n++) call(job, n);
      assert.throws(() => call(job, most), refused("limit", /at most/));
    });
  }
  const meta = { "hourhand.schedule": "nightly" };
  assert.deepEqual((await attempt((job) => job.enqueue("a", 1, { meta: job.meta }), { meta })).enqueued[0].meta, meta);
});

test("state has JSON, bytes, counters and scopes", async () => {
  const before = { none: null, gone: 1, tea: bytes("tea"), big: 2n ** 53n, full: 2n ** 63n - 1n };
  const run = await attempt(
    ({ state }) => {
      assert.deepEqual([state.get("none"), state.get("other"), state.getBytes("other")], [null, undefined, undefined]);
      assert.deepEqual(state.getBytes("tea"), bytes("tea"));
      state.delete("gone");
      state
        .of("1/2%")
        .of(7)
        .set("a/b", { id: 2n ** 60n });
      state.setBytes("raw", new Uint8Array([255]));
      assert.deepEqual([state.increment("n"), state.increment("n", -3), state.increment("n", 1n)], [1, -2, -1n]);
      assert.equal(state.increment("big"), 2n ** 53n + 1n);
      assert.throws(() => state.get("tea"), refused("invalid", /"tea" is not JSON/));
      assert.throws(() => state.get(""), refused("invalid", /invalid state key/));
      assert.throws(() => state.increment("tea"), refused("invalid", /whole number/));
      assert.throws(() => state.increment("full"), refused("invalid", /64 bits/));
      for (const by of [0.5, 2 ** 53, 2n ** 63n, "1"]) assert.throws(() => state.increment("n", by), TypeError);
      for (const value of [undefined, bytes("1")]) assert.throws(() => state.set("n", value), TypeError);
      assert.throws(() => state.setBytes("n", "text"), TypeError);
      assert.throws(() => state.of(undefined), TypeError);
    },
    { state: before },
  );
  assert.equal(run.result, undefined);
  const { gone, ...kept } = before;
  const written = { "1%2F2%25/7/a/b": { id: 2n ** 60n }, raw: new Uint8Array([255]), n: -1, big: 2n ** 53n + 1n };
  assert.deepEqual(run.state, { ...kept, ...written });
});

test("only a completed run leaves jobs and state", async () => {
  const count = handler("count", (end, job) => {
    job.enqueue("mail");
    job.state.increment("n");
    if (end === "retry") throw new Error("a bug");
    if (end === "cancelled") assert.deepEqual([job.isCancelled(), job.isCancelled()], [false, true]);
  });
  const host = new TestHost({ state: { n: 1 }, cancelledAfter: 1 });
  for (const end of ["completed", "retry", "cancelled", "completed"]) {
    const { outcome, enqueued, state } = await host.run(count, end);
    assert.deepEqual([outcome, enqueued.length, state.n], end === "completed" ? [end, 1, 2] : [end, 0, 1]);
  }
});
