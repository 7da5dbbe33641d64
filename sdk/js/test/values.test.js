import assert from "node:assert/strict";
import { test } from "node:test";
import { toNewJob } from "../src/enqueue.js";
import { attempt, bytes } from "./helpers.js";

const WRITES = [
  (_, value) => value,
  (job, value) => job.state.set("key", value),
  (job, value) => job.enqueue("next", value),
  (job, value) => job.sql("shop").execute("$1", value),
];

test("a handler can't write a value that JSON would lose", async () => {
  for (const write of WRITES) {
    for (const total of [new Map([[1, 2]]), new Set([1]), Promise.resolve(1), Number.NaN, -Infinity]) {
      const run = await attempt((job) => write(job, { list: [{ total }] }), { sql: () => 1 });
      assert.match(run.message, /JSON of total: expected .*, got (a Map|a Set|a Promise|NaN|-Infinity)/);
    }
  }
});

test("null, an empty object and a Map with toJSON are written", async () => {
  const run = await attempt(() => [null, {}, Object.assign(new Map(), { toJSON: () => 1 })]);
  assert.deepEqual(run.result, [null, {}, 1]);
});

test("the client writes payloads as JSON.stringify does", () => {
  assert.deepEqual(toNewJob("next", [Number.NaN, new Map()], {}).payload, bytes("[null,{}]"));
});
