// Runs the cases of `matrix.rs`, like the guest `sql_matrix`.
import { handler } from "hourhand";

function run(db, { statement, kind, values, read_back }) {
  const sent = kind === "time" ? values.map((value) => new Date(value)) : values;
  db.execute(statement, ...sent);
  if (!read_back) return;

  let read = Object.values(db.one(read_back))[0];
  if (kind === "time") read = new Date(read);
  // MySQL has no type for booleans.
  if (kind === "boolean") read = Boolean(read);
  if (JSON.stringify(read) !== JSON.stringify(sent[0])) throw new Error(`read ${JSON.stringify(read)}`);
}

handler("javascript", (cases, job) => {
  const db = job.sql("shop");
  return cases.map((one) => {
    db.execute("savepoint a");
    try {
      run(db, one);
      return null;
    } catch (error) {
      db.execute("rollback to savepoint a");
      return error.message;
    }
  });
});
