import assert from "node:assert/strict";
import { test } from "node:test";
import { Client, Outbox } from "hourhand/client";
import { Receiver } from "hourhand/receiver";
import { FakeClient } from "hourhand/testing";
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

test("no way in takes a payload that would lose its content", async () => {
  const receiver = new Receiver();
  receiver.handler("next", () => {});
  const ways = [
    (payload) => new Client({ url: "http://127.0.0.1:1", token: "t" }).enqueue("next", payload),
    (payload) => new FakeClient().enqueue("next", payload),
    (payload) => new Outbox(assert.fail).enqueue("next", payload),
    (payload) => new Outbox(assert.fail).enqueueMany([{ kind: "next", payload }]),
    (payload) => new Outbox(assert.fail).send("next", "id", "paid", payload),
    (payload) => receiver.run("next", payload),
  ];
  const values = [new Set([1]), new Map(), Promise.resolve(), Number.NaN, new Date(Number.NaN), new Error("x"), /x/];
  for (const way of ways) {
    for (const total of [...values, new URLSearchParams("a=1"), [1].values()]) {
      await assert.rejects(async () => way({ list: [{ total }] }), /JSON of total: expected/);
    }
  }
});

test("a payload keeps the usual conversions", () => {
  const payload = [new Date(0), 1n, undefined, {}, new (class Empty {})(), new URL("http://a/"), { a: undefined }];
  const written = '["1970-01-01T00:00:00.000Z",1,null,{},{},"http://a/",{}]';
  assert.deepEqual(toNewJob("next", payload, {}).payload, bytes(written));
});
