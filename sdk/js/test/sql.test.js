// tests/e2e/databases has the types of values on real databases.
import assert from "node:assert/strict";
import { test } from "node:test";
import { Json, SqlError } from "hourhand";
import { attempt, bytes } from "./helpers.js";

test("values travel beside the statement", async () => {
  const values = [null, 1.5, 2n ** 60n, 2n ** 64n, "\ud83c", new Date(0), bytes("a"), [1, null], new Json([2n ** 60n])];
  const run = await attempt(
    ({ sql }) => [
      sql("shop").execute`delete from t where a = ${"'; --"} and b = ${7}`,
      sql("log").execute("?", ...values),
    ],
    { sql: () => 2 },
  );
  assert.deepEqual(run.result, [2, 2]);
  const time = "1970-01-01T00:00:00.000Z";
  assert.deepEqual(run.statements, [
    { database: "shop", text: "delete from t where a = $1 and b = $2", parameters: ["'; --", 7] },
    {
      database: "log",
      text: "?",
      parameters: [null, 1.5, 2n ** 60n, "18446744073709551616", "\ufffd", time, bytes("a"), ["1", null], [2n ** 60n]],
    },
  ]);
});

test("the test answers with rows, or with an error", async () => {
  const rows = [
    { id: 1, tags: [1, 2], note: null },
    { id: 2n ** 60n, tags: [], note: { a: true } },
  ];
  const answers = { two: rows, one: rows.slice(1), none: [], insert: { changed: 1, lastId: 17 } };
  const sql = ({ text }) => {
    if (text === "duplicate") throw new SqlError("duplicate key", { sqlstate: "23505" });
    return answers[text];
  };
  const run = await attempt(
    (job) => {
      const shop = job.sql("shop");
      assert.deepEqual([shop.query`two`, shop.one`one`, shop.optional`none`], [rows, rows[1], null]);
      assert.deepEqual(shop.run`insert`, { columns: [], rows: [], changed: 1, lastId: 17 });
      assert.throws(() => shop.one`none`, /SqlError: expected one row, got none/);
      assert.throws(() => shop.optional`two`, /SqlError: expected one row, got 2/);
      assert.throws(() => shop.execute`duplicate`, { name: "SqlError", sqlstate: "23505" });
      assert.throws(() => shop.execute`${undefined}`, /parameter 1: expected a value/);
      assert.throws(() => shop.execute`${new Blob(["a"])}`, /got Blob/);
      assert.throws(() => shop.execute`${new Float32Array(2)}`, /parameter 1: .* got Float32Array/);
      assert.throws(() => shop.execute`forgotten`, /the option sql of TestHost: expected .*, got undefined/);
    },
    { sql },
  );
  assert.equal(run.result, undefined);
  assert.equal((await attempt((job) => job.sql("shop").query`two`)).error.refusal, "denied");
});

test("rows can be arrays", async () => {
  const run = await attempt(({ sql }) => sql("shop").arrays`select a.id, b.id from a, b`, { sql: () => [[1, 2]] });
  assert.deepEqual(run.result, [[1, 2]]);
});
