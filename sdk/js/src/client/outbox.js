// Inserts rows into the outbox table, on the connection of the caller.
/** @import { DueOptions, JobOptions, NewJob, Target } from "../../types/client.js" */
/** @import { Handler } from "../../types/index.js" */
/** @import { Change, CheckedJob } from "./calls.js" */
import { wrong } from "../values.js";
import { checkedJob, checkedJobs, checkedReschedule, checkedTarget, dueKeys } from "./calls.js";

/** One statement has a parameter for each job, and SQLite allows 32,766. */
const JOBS_MAX = 10_000;

/**
 * No method is async: with SQLite, the insert and its error belong inside a transaction that can't await.
 * The fake has these methods too.
 */
export class Rows {
  #write;

  /** @param {(action: string, rows: (CheckedJob | Change)[]) => any} write */
  constructor(write) {
    this.#write = write;
  }

  /** @type {(kind: string | Handler, payload?: unknown, options?: JobOptions) => any} */
  enqueue(kind, payload, options = {}) {
    const job = checkedJob(kind, payload, options);
    return after(this.#write("enqueue", [job]), job.id);
  }

  /** @type {(jobs: Iterable<NewJob>) => any} */
  enqueueMany(jobs) {
    const checked = checkedJobs(jobs);
    if (checked.length > JOBS_MAX) throw wrong("enqueueMany", `at most ${JOBS_MAX} jobs in one call`, checked.length);
    const ids = checked.map((job) => job.id);
    return after(this.#write("enqueue", checked), ids);
  }

  /** @type {(id: string, options?: Target) => any} */
  cancel(id, options = {}) {
    return after(this.#write("cancel", [checkedTarget("cancel", id, options)]));
  }

  /** @type {(id: string, options: Target & DueOptions) => any} */
  reschedule(id, options) {
    return after(this.#write("reschedule", [checkedReschedule(id, options)]));
  }
}

export class Outbox extends Rows {
  /** @param {unknown} connection */
  constructor(connection) {
    const run = runnerOf(connection);
    super((action, rows) => {
      if (rows.length === 0) return isSqlite(connection) ? undefined : Promise.resolve();
      const between = Array(rows.length - 1).fill(`), ('${action}', `);
      const strings = [`insert into hourhand_outbox (action, job) values ('${action}', `, ...between, ")"];
      return run(Object.assign(strings, { raw: [...strings] }), ...rows.map(jsonOf));
    });
  }
}

/** @type {(row: CheckedJob | Change) => string} */
function jsonOf(row) {
  return "json" in row ? row.json : JSON.stringify({ id: row.id, queue: row.queue, ...(row.due && dueKeys(row.due)) });
}

/** @type {(written: any, value?: unknown) => unknown} */
function after(written, value) {
  return typeof written?.then === "function" ? Promise.resolve(written).then(() => value) : value;
}

/**
 * The package sqlite3 has these methods too, but reports its errors to callbacks.
 * @type {(db: any) => boolean}
 */
function isSqlite(db) {
  return db?.prepare && db.exec && !db.parallelize;
}

/**
 * Many libraries run a statement only when it is awaited or executed.
 * @type {(ran: any) => unknown}
 */
function checkRan(ran) {
  if (typeof ran?.then === "function") return Promise.resolve(ran).then(checkRan);
  // In turn: Kysely, Drizzle, Prisma.
  const isQuery = ran?.toOperationNode || ran?.getSQL || ran?.strings || typeof ran === "string";
  if (ran !== undefined && !isQuery) return ran;
  const got = isQuery ? "a query that has not run" : "undefined";
  throw new TypeError(`the function of Outbox: expected that it returns the statement's result, got ${got}`);
}

/** @type {(strings: readonly string[]) => string} */
function numbered(strings) {
  return strings.reduce((text, next, n) => `${text}$${n}${next}`);
}

/** @type {(db: any) => (strings: TemplateStringsArray, ...values: string[]) => unknown} */
function runnerOf(db) {
  const isKnex = typeof db === "function" && db.queryBuilder;
  // In turn: pg, mysql2, postgres.js, Knex.
  if (db?.totalCount !== undefined || db?.getConnection || (db?.reserve && db.end) || (isKnex && !db.isTransaction)) {
    throw new TypeError("Outbox: expected the connection of your transaction, got a pool, which would commit at once");
  }
  if (isKnex) return (strings, ...values) => db.raw(strings.join("?"), values);
  // postgres.js and mysql2 would keep a prepared statement on the server for each number of rows.
  if (typeof db === "function" && db.unsafe) {
    return (strings, ...values) => (values.length > 1 ? db.unsafe(numbered(strings), values) : db(strings, ...values));
  }
  if (db?.beginTransaction && db.execute) {
    return async (strings, ...values) => {
      await (db.promise?.() ?? db).execute(strings.join("?"), values).finally(() => {
        try {
          if (values.length > 1) db.unprepare?.(strings.join("?"));
        } catch {
          // The connection is closed, and the insert has the better error.
        }
      });
    };
  }
  if (typeof db === "function") return (...query) => checkRan(db(...query));
  if (db?.escapeLiteral && db.query) return (strings, ...values) => db.query(numbered(strings), values);
  if (isSqlite(db)) return (strings, ...values) => db.prepare(strings.join("?")).run(...values);
  // A string may be a URL with a password.
  const expected = "a connection of pg, postgres.js, mysql2, Knex, better-sqlite3 or node:sqlite, or a function";
  throw new TypeError(
    `Outbox: expected ${expected} such as (...query) => tx.$executeRaw(...query), got another ${typeof db}`,
  );
}
