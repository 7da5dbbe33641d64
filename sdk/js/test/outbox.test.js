import assert from "node:assert/strict";
import { test } from "node:test";
import { Outbox } from "hourhand/client";
import { assertRefuses, assertSent, call, cases } from "./cases.js";

const insert = (...rows) => `insert into hourhand_outbox (action, job) values ${rows.join(", ")}`;

/** An outbox whose statements go to `seen`. */
const outboxOf = (seen) => new Outbox(async (strings, ...values) => seen.push({ text: strings.join("?"), values }));

test("each call is one statement", async () => {
  const jobs = cases.jobs.map(({ job, sends = job }) => ({ call: "enqueue", args: job, rows: [["enqueue", sends]] }));
  for (const { call: name, args, rows, returns } of [...jobs, ...cases.rows]) {
    const seen = [];
    const returned = await call(outboxOf(seen), name, args);
    assert.equal(seen.length, Math.min(rows.length, 1));
    for (const { text, values } of seen) {
      assert.equal(text, insert(...rows.map(([action]) => `('${action}', ?)`)));
      for (const [index, [, job]] of rows.entries()) assertSent(values[index], job);
    }
    assert.deepEqual(returned, name === "enqueue" ? JSON.parse(seen[0].values[0]).id : returns);
  }
});

test("wrong arguments insert nothing", async () => {
  const seen = [];
  await assertRefuses(outboxOf(seen));
  assert.throws(() => outboxOf(seen).enqueueMany(Array(10_001).fill({ kind: "a" })), /at most 10000/);
  assert.deepEqual(seen, []);
});

test("each driver gets its own placeholders", async () => {
  let seen;
  const run = async (...args) => {
    seen = args;
  };
  const jobs = ["x", "y"].map((id) => ({ kind: "a", id }));
  for (const [connection, ...marks] of [
    [{ escapeLiteral() {}, query: run }, "$1", "$2"],
    [Object.assign(() => assert.fail("prepared"), { unsafe: run }), "$1", "$2"],
    [{ beginTransaction() {}, execute: run }, "?", "?"],
    [{ beginTransaction() {}, execute: assert.fail, promise: () => ({ execute: run }) }, "?", "?"],
    [Object.assign(() => {}, { queryBuilder() {}, isTransaction: true, raw: run }), "?", "?"],
  ]) {
    seen = undefined;
    assert.deepEqual(await new Outbox(connection).enqueueMany(jobs), ["x", "y"]);
    assert.deepEqual(seen, [
      insert(...marks.map((mark) => `('enqueue', ${mark})`)),
      jobs.map((j) => JSON.stringify(j)),
    ]);
  }
});

test("SQLite's inserts return and throw without a promise", () => {
  const sqlite = (run) => new Outbox({ exec() {}, prepare: () => ({ run }) });
  assert.equal(sqlite(() => ({})).enqueue("a", 1, { id: "x" }), "x");
  assert.deepEqual(sqlite(assert.fail).enqueueMany([]), []);
  assert.throws(() => sqlite(() => assert.fail("no such table")).cancel("x"), /no such table/);
});

test("a lazy statement is run, and a function that drops it is an error", async () => {
  // biome-ignore lint/suspicious/noThenProperty: as the statements of query builders
  await assert.rejects(new Outbox(() => ({ then: (_, reject) => reject(new Error("ran")) })).cancel("x"), /ran/);
  for (const unrun of [undefined, { toOperationNode() {} }, { getSQL() {} }, { strings: [] }, "insert"]) {
    const error = { name: "TypeError", message: /returns the statement's result/ };
    assert.throws(() => new Outbox(() => unrun).cancel("x"), error);
    await assert.rejects(new Outbox(async () => unrun).cancel("x"), error);
  }
});

test("mysql2 keeps only the statement for one row, also after an error", async () => {
  const prepared = new Set();
  const execute = async (text, values) => prepared.add(text) && assert.ok(values.length < 3, "too many");
  const outbox = new Outbox({ beginTransaction() {}, execute, unprepare: (text) => prepared.delete(text) });
  for (const length of [1, 2]) await outbox.enqueueMany(Array(length).fill({ kind: "a" }));
  await assert.rejects(outbox.enqueueMany(Array(3).fill({ kind: "a" })), /too many/);
  assert.deepEqual([...prepared], [insert("('enqueue', ?)")]);
});

test("pools and unknown connections are refused", () => {
  const callable = (keys) => Object.assign(() => {}, keys);
  const postgres = callable({ reserve() {}, end() {} });
  for (const pool of [{ totalCount: 0 }, { getConnection() {} }, postgres, callable({ queryBuilder() {} })]) {
    assert.throws(() => new Outbox(pool), /got a pool/);
  }
  for (const other of [undefined, "postgres://me:secret@db", { query() {} }, { prepare: 1, exec: 1, parallelize: 1 }]) {
    assert.throws(() => new Outbox(other), /^(?!.*secret).*expected a connection of pg/);
  }
});
