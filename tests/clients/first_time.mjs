// Runs one job in several transactions at once, with each library for the database at DATABASE_URL.
import assert from "node:assert/strict";
import { createRequire } from "node:module";
import { Receiver } from "../../sdk/js/src/receiver/index.js";

// Unlike `import`, it follows NODE_PATH.
const require = createRequire(import.meta.url);
const url = process.env.DATABASE_URL;

const plain = (connect) => async (work) => {
  const db = await connect();
  await db.query("begin");
  await work(db, (text) => db.query(text))
    .then(() => db.query("commit"))
    .finally(() => db.end());
};
const pg = plain(() => new (require("pg").Client)(url).connect());
const mysql2 = plain(() => require("mysql2/promise").createConnection(url));
const knex = (work) => {
  const db = require("knex")({ client: url.startsWith("mysql") ? "mysql2" : "pg", connection: url });
  return db.transaction((tx) => work(tx, (text) => tx.raw(text))).finally(() => db.destroy());
};
const postgres = (work) => {
  const sql = require("postgres").default(url);
  return sql.begin((tx) => work(tx, tx.unsafe)).finally(() => sql.end());
};

for (const [name, transaction] of Object.entries(url.startsWith("mysql") ? { mysql2, knex } : { pg, postgres, knex })) {
  const receiver = new Receiver();
  const firsts = [];
  receiver.handler("a", (fails, job) =>
    transaction(async (tx, query) => {
      if (fails === "outside") await query("rollback");
      firsts.push(await job.firstTime(tx));
      // It fails if the insert has aborted the transaction.
      await query("select 1");
      if (fails) throw new Error("rolled back");
    }),
  );
  const run = (fails) => receiver.run("a", fails, { webhookId: name });
  if (name !== "knex") await assert.rejects(run("outside"), /expected an open transaction/);
  await assert.rejects(run(true), /rolled back/);
  await Promise.all([run(), run(), run()]);
  assert.deepEqual(firsts, [true, true, false, false], name);
}
