// Inserts rows into the outbox table, on the connection of the caller.
/** @import { DueOptions, Id, JobOptions, NewJob, RowTarget } from "../../types/client.js" */
/** @import { Handler } from "../../types/index.js" */
/** @import { Change, CheckedJob } from "./calls.js" */
import { wrong } from "../values.js";
import { checkedEvent, checkedJob, checkedJobs, checkedReschedule, checkedTarget, dueKeys } from "./calls.js";
import { after, isSqlite, runnerOf } from "./connections.js";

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
    return after(this.#write("enqueue", [job]), () => job.id);
  }

  /** @type {(jobs: Iterable<NewJob>) => any} */
  enqueueMany(jobs) {
    const checked = checkedJobs(jobs);
    if (checked.length > JOBS_MAX) throw wrong("enqueueMany", `at most ${JOBS_MAX} jobs in one call`, checked.length);
    const ids = checked.map((job) => job.id);
    return after(this.#write("enqueue", checked), () => ids);
  }

  /** @type {(kind: string | Handler, id: Id, event: string, payload?: unknown, options?: object) => any} */
  send(kind, id, event, payload, options = {}) {
    return after(this.#write("enqueue", [checkedEvent(kind, id, event, payload, options)]));
  }

  /** @type {(id: Id, options?: RowTarget) => any} */
  cancel(id, options = {}) {
    return after(this.#write("cancel", [checkedTarget("cancel", id, options, ["kind"])]));
  }

  /** @type {(id: Id, options: RowTarget & DueOptions) => any} */
  reschedule(id, options) {
    return after(this.#write("reschedule", [checkedReschedule(id, options, ["kind"])]));
  }
}

export class Outbox extends Rows {
  /** @param {unknown} connection */
  constructor(connection) {
    const run = runnerOf(connection, "Outbox");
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
  if ("json" in row) return row.json;
  return JSON.stringify({ id: row.id, kind: row.kind, queue: row.queue, ...(row.due && dueKeys(row.due)) });
}
