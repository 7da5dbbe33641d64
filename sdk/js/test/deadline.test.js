import assert from "node:assert/strict";
import { test } from "node:test";
import { graceMs, leftRequestsMs, timeoutMsMax } from "../build/guest/deadline.js";

test("open requests end before a deadline that is ahead", () => {
  assert.equal(leftRequestsMs(100, 30_000), 80);
  assert.equal(graceMs(100, 30_000), 50);
});

test("open requests get time after the deadline", () => {
  assert.equal(leftRequestsMs(0, 30_000), 15_000);
  assert.equal(leftRequestsMs(-60_000, -5), 1_000);
  assert.equal(graceMs(-60_000, 30_000), 1_000);
});

test("neither a wait for a core nor the store's clock shortens the limit of a left timer", () => {
  assert.equal(timeoutMsMax({ dueAt: 1_000n, deadline: 4_000n }, -5), 3_000);
  assert.equal(timeoutMsMax({ dueAt: 9_000n, deadline: 4_000n }, 3_000), 3_000);
});
