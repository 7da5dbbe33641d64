import assert from "node:assert/strict";
import { test } from "node:test";
import { handler } from "hourhand";
import { Client, Outbox } from "hourhand/client";
import { FakeClient } from "hourhand/testing";
import { assertRefuses, call, cases } from "./cases.js";

test("the fake takes and refuses what the client does", async () => {
  const fake = new FakeClient();
  for (const target of [fake, fake.outbox, fake.syncOutbox]) await assertRefuses(target);
  await assert.rejects(fake.enqueue("a", 1, { signal: AbortSignal.abort() }), { name: "RequestError" });
  assert.deepEqual(fake.jobs, []);
  for (const { job } of cases.jobs) assert.equal((await call(new FakeClient(), "enqueue", job)).result, "created");
});

test("the client and the outbox change the same jobs", async () => {
  const fake = new FakeClient();
  const close = handler("close", () => {});
  assert.equal(await fake.outbox.enqueue(close, { id: 7 }, { id: "x", delay: "30m" }), "x");
  assert.ok(fake instanceof Client && fake.outbox instanceof Outbox);
  await assert.rejects(fake.reschedule("x", { delay: "1m" }), /reschedule it with the outbox/);
  await assert.rejects(fake.cancel("x"), /reschedule it with the outbox/);
  await fake.outbox.reschedule("x", { delay: "1h" });
  const job = { id: "x", kind: "close", queue: "close", payload: { id: 7 }, priority: "normal", meta: {} };
  assert.deepEqual(fake.jobs, [{ ...job, delayMs: 3_600_000, state: "waiting" }]);
  fake.syncOutbox.cancel("x");
  await assert.rejects(fake.result("x"), { name: "JobFailed", state: "cancelled" });
  assert.equal(await fake.reschedule("x", { delay: 0 }), "too_late");
  assert.deepEqual([await fake.cancel("x"), await fake.cancel("y")], ["cancelled", "not_found"]);
  await fake.enqueue("other", 1, { id: "x" });
  await assert.rejects(fake.result("x"), { status: 409, message: /several queues/ });
  assert.equal(await fake.reschedule("x", { delay: "1h" }), "rescheduled");
  fake.complete("x", 1, { queue: "other" });
  await assert.rejects(fake.cancel("x"), { status: 409, message: /several queues/ });
  assert.equal(await fake.cancel("x", { queue: "other" }), "too_late");
});

test("a row changes the only waiting job with its id, and none of several", async () => {
  const fake = new FakeClient();
  await fake.enqueueMany(["a", "b"].map((kind) => ({ kind, id: "x" })));
  await fake.outbox.cancel("x");
  fake.complete("x", 1, { queue: "b" });
  assert.equal(fake.jobs[0].state, "waiting");
  await fake.outbox.cancel("x");
  assert.equal(fake.jobs[0].state, "cancelled");
});

test("a second enqueue follows onConflict", async () => {
  const modes = ["keep", "reject", "replace", "reschedule"];
  for (const [first, hasEnded, results, payloads] of [
    [{}, false, ["kept", "conflict", "replaced", "rescheduled"], [1, 1, 2, 1]],
    [{ kind: "b" }, false, ["conflict", "conflict", "conflict", "conflict"], [1, 1, 1, 1]],
    [{}, true, ["kept", "conflict", "created", "created"], [1, 1, 2, 2]],
    [{ idUntil: "ended" }, true, ["created", "created", "created", "created"], [2, 2, 2, 2]],
  ]) {
    for (const [index, onConflict] of modes.entries()) {
      const fake = new FakeClient();
      await fake.enqueueMany([{ kind: "a", queue: "a", id: "x", payload: 1, ...first }]);
      if (hasEnded) fake.complete("x");
      const [{ result }] = await fake.enqueueMany([{ kind: "a", id: "x", payload: 2, onConflict }]);
      assert.deepEqual([result, fake.jobs.at(-1).payload], [results[index], payloads[index]]);
      if (result === "conflict") await assert.rejects(fake.enqueue("a", 2, { id: "x", onConflict }), { status: 409 });
    }
  }
});

test("a test gives results", async () => {
  const fake = new FakeClient();
  await fake.enqueueMany(["x", "y"].map((id) => ({ kind: "a", id })));
  await assert.rejects(fake.result("x"), { name: "ResultTimeout", id: "x" });
  fake.complete("x", { at: new Date(0) });
  assert.deepEqual(await fake.result("x"), { at: "1970-01-01T00:00:00.000Z" });
  fake.fail("y", "no such order");
  await assert.rejects(fake.result("y"), { state: "dead", reason: "permanent", message: /no such order/ });
  assert.throws(() => fake.complete("y"), /got a dead one/);

  const divides = new FakeClient({
    answer: async ({ payload }) => (payload < 0 ? assert.fail("negative") : 84n / BigInt(payload)),
  });
  assert.equal(await divides.result(await divides.outbox.enqueue("a", 2)), 42);
  await assert.rejects(divides.result(await divides.outbox.enqueue("a", 0)), { name: "JobFailed", message: /zero/ });
  await assert.rejects(divides.result(await divides.outbox.enqueue("a", -1)), { name: "AssertionError" });
});

test("a row with a kind changes only a job of that kind", () => {
  const fake = new FakeClient();
  for (const kind of ["a", "b"]) fake.syncOutbox.enqueue(kind, null, { id: 7 });
  fake.syncOutbox.cancel("7", { kind: "b" });
  assert.deepEqual([fake.jobs[0].state, fake.jobs[1].state], ["waiting", "cancelled"]);
});

test("a reschedule beyond the deadline needs a new one", async () => {
  const fake = new FakeClient();
  await fake.enqueue("a", 1, { id: "x", deadline: "1h" });
  const later = { id: "x", delay: "2h", onConflict: "reschedule" };
  await assert.rejects(fake.enqueue("a", 1, later), { status: 409 });
  await assert.rejects(fake.reschedule("x", { delay: "2h" }), /deadline/);
  await fake.enqueue("a", 1, { ...later, deadline: "3h" });
  assert.equal(await fake.reschedule("x", { delay: "2h" }), "rescheduled");
});
