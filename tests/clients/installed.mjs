// Uses the installed package against a runner that has the handler `echo`, and drains the outbox table in OUTBOX_DB.
import assert from "node:assert/strict";
import { DatabaseSync } from "node:sqlite";
import { Client, JobFailed, Outbox, RequestError, ResultTimeout } from "hourhand/client";
import { FakeClient } from "hourhand/testing";

const jobs = new Client();
const patient = { timeout: "2m" };

for (const id of ["js-plain", "js-a/b?c#d %2F+ü", ".", ".."]) {
  const payload = { id, long: 2n ** 60n };
  assert.equal((await jobs.enqueue("echo", payload, { id, delay: "1h" })).result, "created");
  assert.equal((await jobs.enqueue("echo", 0, { id, onConflict: "keep" })).result, "kept");
  await assert.rejects(jobs.result(id, { timeout: 0 }), new ResultTimeout(id, "scheduled"));
  assert.equal(await jobs.reschedule(id, { delay: 0 }), "rescheduled");
  assert.deepEqual(await jobs.result(id, patient), payload);
  assert.equal(await jobs.cancel(id), "too_late");
  assert.equal(await jobs.reschedule(id, { at: new Date() }), "too_late");
}

const many = Array.from({ length: 251 }, (_, n) => ({ kind: "echo", id: `js-many-${n}`, delay: "1h" }));
assert.equal((await jobs.enqueueMany(many)).filter(({ result }) => result === "created").length, 251);
assert.deepEqual([await jobs.cancel("js-many-0"), await jobs.cancel("js-many-0")], ["cancelled", "cancelled"]);
await assert.rejects(jobs.result("js-many-0"), JobFailed);
assert.equal(await jobs.cancel("js-none"), "not_found");
assert.equal(await jobs.reschedule("js-none", { delay: 0 }), "not_found");
await jobs.enqueue("echo", 1, { id: "js-many-1", queue: "js-other", delay: "1h" });
await assert.rejects(jobs.cancel("js-many-1"), { status: 409, maybeDone: false });
await assert.rejects(new Client({ url: `${process.env.HOURHAND_URL}/wrong` }).cancel("js-none"), RequestError);

const database = new DatabaseSync(process.env.OUTBOX_DB, { timeout: 60_000 });
const outbox = new Outbox((strings, ...values) => database.prepare(strings.join("?")).run(...values));
const bytes = new Uint8Array([255, 0]);
outbox.enqueue("echo", 1, { id: "js-cancelled", delay: "1h" });
outbox.cancel("js-cancelled");
outbox.enqueue("echo", bytes, { id: "js-it's", delay: "1h" });
outbox.reschedule("js-it's", { delay: 0 });
assert.deepEqual(await jobs.result("js-it's", patient), bytes);
await assert.rejects(jobs.result("js-cancelled", patient), { state: "cancelled" });

assert.equal((await new FakeClient().enqueue("echo")).result, "created");
