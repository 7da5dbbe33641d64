import assert from "node:assert/strict";
import { test } from "node:test";
import { handler } from "hourhand";

const declared = (settings) => JSON.stringify(handler("k", settings, () => {}).declaration);

test("the declaration has what was set, and no more", () => {
  assert.equal(declared({ keepResults: false, timeout: undefined, payload: "bytes" }), '{"kind":"k"}');
  assert.equal(
    declared({ timeout: "1m30s", maxAttempts: 5, backoff: "exp(15s, 1h, 10%)", keepResults: true, memory: "64MiB" }),
    '{"kind":"k","timeout_ms":90000,"max_attempts":5,"backoff":{"base_ms":15000,"max_ms":3600000,"jitter":0.1},' +
      '"keep_results":true,"memory_bytes":67108864}',
  );
  const same = {
    http: ["https://a.b", "http://*.c.d:8080", "http://[::1]:80"],
    env: ["TZ"],
    secrets: [],
    enqueue: ["a", "b_*", "*"],
    state: false,
    cron: "0 2 * * MON-FRI",
    tz: "Europe/Berlin",
    alias: "old",
  };
  assert.deepEqual(JSON.parse(declared(same)), { kind: "k", ...same });
  for (const [backoff, base_ms, max_ms, jitter] of [
    ["exp(1s,1d)", 1_000, 86_400_000, 0.2],
    ["fixed(250ms)", 250, 250, 0.2],
    ["none", 0, 0, 0],
  ]) {
    assert.deepEqual(JSON.parse(declared({ backoff })).backoff, { base_ms, max_ms, jitter });
  }
  assert.match(declared({ cron: "every 15s" }), /"cron":"every 15s"/);
  assert.match(declared({ timeout: 1, cron: "0 0/5 9 ? * 2-6 *", memory: "4GiB" }), /"timeout_ms":1,/);
});

test("a wrong value is refused with the name of its setting", () => {
  const wrong = {
    timeout: ["", "3", "1.5s", "3 s", "3sec", "-3s", "0s", "25h", `${"9".repeat(20)}s`, 0, NaN, null],
    maxAttempts: [0, 1001, 1.5, "5"],
    backoff: ["", "exp(1s)", "exp(2s, 1s)", "exp(1s, 2s, 101%)", "exp(1s, 2s, 3)", "fixed(1s, 2s)", "fixed(367d)", 5],
    keepResults: [1],
    memory: ["64", "1KiB", "5GiB", "64MB", 1 << 20],
    http: ["https://a.b", ["a.b"], ["https://"], ["https://a.b/c"], ["https://u@a.b"]],
    env: [["A B"], [5]],
    secrets: [[""]],
    enqueue: [["a*b"], ["-*"]],
    state: ["true"],
    cron: ["0 2 * *", '0 2 * * "'],
    tz: ["Europe Berlin"],
    alias: ["a b", ["old"]],
    payload: ["json", {}, null],
  };
  for (const [key, values] of Object.entries(wrong)) {
    for (const value of values) {
      assert.throws(() => declared({ [key]: value }), new RegExp(`\n- ${key}: expected .*, got `), `${key} ${value}`);
    }
  }
  for (const kind of ["", "a b", "-a", "é", "a\n", "k".repeat(129), undefined]) {
    assert.throws(() => handler(kind, () => {}), /the kind of a handler: expected a name/);
  }
  assert.throws(() => handler("k", {}), /the last argument of the handler k: expected a function/);
  assert.throws(() => handler("k", () => {}, { timeout: "1s" }), /settings of k: expected an object, got a function/);
});

test("one error has all that is wrong", () => {
  assert.throws(
    () => declared({ timeout: "abc", max_attempts: 3, constructor: 1, tz: "UTC" }),
    /handler k:\n- timeout: .*"abc"\n- unknown .*maxAttempts.*"max_attempts"\n- unknown .*\n- tz is .* not set$/,
  );
});
