// The second argument of a received job's function.
/** @import { ReceivedJob } from "../../types/receiver.js" */
import { after, isSqlite, runnerOf } from "../client/connections.js";
import { Permanent } from "../errors.js";
import { wrong } from "../values.js";

/** @type {(fields: Omit<ReceivedJob, "isLastAttempt" | "firstTime">) => ReceivedJob} */
export function jobOf(fields) {
  const isLastAttempt = fields.attempt >= fields.maxAttempts;
  return { ...fields, isLastAttempt, firstTime: firstTimeOfAttempt(fields.webhookId) };
}

/** @type {(webhookId: string) => (db: any, dialect?: "mysql") => any} */
function firstTimeOfAttempt(webhookId) {
  let hasInserted = false;
  return (db, dialect) =>
    after(insertRecord(webhookId, db, dialect), (isFirst) => {
      if (!isFirst && hasInserted) {
        // A retry would get false from both calls, and complete without the writes that follow the second.
        throw new Permanent(
          "firstTime: expected one call in a job, got a second, which would skip its writes. " +
            "Write in one transaction with one call, or use one job for each transaction",
        );
      }
      hasInserted ||= isFirst;
      return isFirst;
    });
}

/** @type {(webhookId: string, db: any, dialect?: "mysql") => any} */
function insertRecord(webhookId, db, dialect) {
  if (dialect !== undefined && dialect !== "mysql") throw wrong("dialect of firstTime", '"mysql" or none', dialect);
  const run = runnerOf(db, "firstTime");
  // After the argument, in turn: mysql2, Knex.
  const isMysql = dialect || db.beginTransaction || /mysql|maria/.test(db.client?.dialect);
  const insert = `insert ${isMysql ? "ignore " : ""}into hourhand_received (id, received_ms) values (`;
  // The text is constant, because drivers keep a prepared statement for each text. Prisma needs the cast from text.
  const strings = isMysql
    ? [insert, ", ", ")"]
    : [insert, ", cast(cast(", " as text) as bigint)) on conflict (id) do nothing returning id"];
  const write = () => run(Object.assign(strings, { raw: [...strings] }), webhookId, String(Date.now()));
  return after(after(checkTransaction(db), write), (ran) => {
    // In turn: mysql2, Kysely, SQLite. Other libraries return the rows, or only their number.
    const counted = (ran?.[0] ?? ran)?.affectedRows ?? ran?.numAffectedRows ?? ran?.changes;
    const count = counted ?? (isMysql ? undefined : (ran?.rows ?? ran)?.length) ?? ran;
    if ([0, 1, 0n, 1n].includes(count)) return count > 0;
    throw wrong("the function of firstTime", "that it returns the number of inserted rows", ran);
  });
}

/** @type {(db: any) => unknown} */
function checkTransaction(db) {
  const refuse = (/** @type {unknown} */ cause) => {
    throw new TypeError("firstTime: expected an open transaction, got none: begin that of your work first", { cause });
  };
  if (isSqlite(db)) return (db.inTransaction ?? db.isTransaction) === false && refuse(undefined);
  // Knex is checked already. A function may hide a pool of SQLite, where a savepoint would leave a transaction open.
  if (typeof db === "function" && !db.unsafe) return;
  const send = (/** @type {string} */ text) => db.unsafe?.(text) ?? (db.promise?.() ?? db).query(text);
  // Outside a transaction, PostgreSQL rejects the first statement, and MySQL the second.
  return after(send("savepoint hourhand"), () => send("release savepoint hourhand")).catch(refuse);
}
