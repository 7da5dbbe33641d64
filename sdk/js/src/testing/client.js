// Takes the place of the client and the outbox in tests.
/** @import { Abortable, DueOptions, Enqueued, Id, NewJob, Target } from "../../types/client.js" */
/** @import { CancelDetails, Rescheduled, ResultOptions } from "../../types/client.js" */
/** @import { FakeClientOptions, FakeJob } from "../../types/testing.js" */
/** @import { Change, CheckedJob } from "../client/calls.js" */
import { isDeepStrictEqual } from "node:util";
import { missesDeadline } from "../checks.js";
import { checkedJobs, checkedReschedule, checkedTarget } from "../client/calls.js";
import { Client, POST } from "../client/client.js";
import { JobFailed, RequestError, ResultTimeout } from "../client/errors.js";
import { Outbox, Rows } from "../client/outbox.js";
import { describe } from "../errors.js";
import { checkKeys, readUnlessEmpty, toBytes, toMs } from "../values.js";
import { toEnqueued } from "./rules.js";

/** @typedef {{job: CheckedJob, state: FakeJob["state"], result?: unknown, message?: string, isRow?: boolean}} Entry */

export class FakeClient extends Client {
  /** @type {Entry[]} */
  #entries = [];
  #answer;
  syncOutbox = outboxOf((_, rows) => this.#apply(rows));
  outbox = outboxOf(async (_, rows) => this.#apply(rows));

  /** @param {FakeClientOptions} options */
  constructor(options = {}) {
    super({ url: "http://fake.invalid", token: "fake" });
    checkKeys("options of FakeClient", options, ["answer"]);
    this.#answer = options.answer;
  }

  get jobs() {
    return this.#entries.map(shown);
  }

  /** @type {(job: CheckedJob, options: Abortable) => Promise<Enqueued>} */
  async [POST](job, options) {
    checkAborted([job.id], options);
    const enqueued = this.#add(job);
    if (enqueued.result === "conflict") throw conflict(job.id, `its id is taken in queue ${job.queue}`);
    return enqueued;
  }

  /** @type {(jobs: Iterable<NewJob>, options?: Abortable) => Promise<Enqueued[]>} */
  async enqueueMany(jobs, options = {}) {
    checkKeys("options of enqueueMany", options, ["signal"]);
    const checked = checkedJobs(jobs);
    const ids = checked.map((job) => job.id);
    checkAborted(ids, options);
    return checked.map((job) => this.#add(job));
  }

  /** @type {(id: Id, options?: Target & Abortable) => Promise<CancelDetails>} */
  async cancelWithDetails(id, options = {}) {
    checkAborted([String(id)], options);
    const entry = this.#change(checkedTarget("cancel", id, options, ["signal"]));
    if (entry?.state === "cancelled") return { result: "cancelled", started: false };
    return { result: entry ? "too_late" : "not_found", started: undefined };
  }

  /** @type {(id: Id, options: Target & DueOptions & Abortable) => Promise<Rescheduled>} */
  async reschedule(id, options) {
    checkAborted([String(id)], options);
    const entry = this.#change(checkedReschedule(id, options, ["signal"]));
    return !entry ? "not_found" : entry.state === "waiting" ? "rescheduled" : "too_late";
  }

  /** @type {(id: Id, options?: ResultOptions) => Promise<any>} */
  async result(id, options = {}) {
    const entry = this.#find(checkedTarget("result", id, options, ["timeout", "signal"]));
    toMs(options.timeout ?? 0, "timeout");
    checkAborted([String(id)], options);
    if (entry?.state === "waiting" && this.#answer) {
      try {
        Object.assign(entry, completed(await this.#answer(shown(entry))));
      } catch (/** @type {any} */ error) {
        // A failed assertion belongs to the test. Jest's has a `matcherResult`.
        if (error?.name === "AssertionError" || error?.matcherResult) throw error;
        Object.assign(entry, { state: "dead", message: describe(error) });
      }
    }
    if (!entry || entry.state === "waiting") throw new ResultTimeout(String(id), entry?.state);
    if (entry.state === "completed") return entry.result;
    const { state, message } = entry;
    throw new JobFailed(String(id), state, message === undefined ? null : { reason: "permanent", message });
  }

  /** @type {(id: Id, result?: unknown, options?: Target) => void} */
  complete(id, result, options = {}) {
    Object.assign(this.#waiting(checkedTarget("complete", id, options)), completed(result));
  }

  /** @type {(id: Id, message: string, options?: Target) => void} */
  fail(id, message, options = {}) {
    Object.assign(this.#waiting(checkedTarget("fail", id, options)), { state: "dead", message });
  }

  /** @type {(rows: (CheckedJob | Change)[]) => void} */
  #apply(rows) {
    for (const row of rows) {
      if ("json" in row) {
        const { result } = this.#add(row, true);
        if (result === "conflict") throw new Error(`the runner would refuse the row of job ${row.id}: its id is taken`);
        continue;
      }
      // The runner refuses a row that can mean several jobs, after the commit.
      const waiting = this.#all(row).filter(
        ({ state, job }) => state === "waiting" && job.kind === (row.kind ?? job.kind),
      );
      if (waiting.length === 1) apply(waiting[0], row);
    }
  }

  /** @type {(job: CheckedJob, isRow?: boolean) => Enqueued} */
  #add(job, isRow = false) {
    const { id, due } = job;
    const onConflict = job.onConflict ?? (keepsByDefault(job) ? "keep" : undefined);
    let entry = this.#find(job);
    const isWaiting = entry?.state === "waiting";
    const isFreed = entry?.job.meta.some(([key, value]) => key === "hourhand.id_until" && !(+value > 0));
    const isRepeat =
      !onConflict && entry?.state !== "dead" && entry && isDeepStrictEqual(entry.job.payload, job.payload);
    const givesWay = !onConflict && entry?.state === "cancelled";
    /** @type {Enqueued["result"]} */
    let result = (onConflict === "keep" || isRepeat) && entry?.job.kind === job.kind ? "kept" : "conflict";
    const changes = onConflict === "replace" || onConflict === "reschedule";
    if (!entry || (!isWaiting && (changes || isFreed || givesWay))) {
      entry = { job, state: "waiting" };
      this.#entries.push(entry);
      result = "created";
    } else if (changes && entry.job.kind === job.kind) {
      const taken = job.meta.filter(([key]) => key === "hourhand.deadline" || key === "hourhand.batch");
      const moved = { ...entry.job, due, meta: [...new Map([...entry.job.meta, ...taken])] };
      if (onConflict === "replace") [entry.job, result] = [replacing(job, entry.job), "replaced"];
      else if (!missesDeadline(moved, Date.now())) [entry.job, result] = [moved, "rescheduled"];
    }
    if (result !== "kept" && result !== "conflict") entry.isRow ||= isRow;
    const { tag, val } = entry.job.due;
    const dueAt = new Date(Number(val) + (tag === "in" ? Date.now() : 0));
    const waits = dueAt.getTime() > Date.now() ? "scheduled" : "ready";
    return { id, result, state: entry.state === "waiting" ? waits : entry.state, dueAt };
  }

  /** @type {(change: Change) => Entry | undefined} */
  #change(change) {
    const waiting = this.#all(change).filter(({ state }) => state === "waiting");
    const entry = waiting.length === 1 ? waiting[0] : this.#find(change);
    if (entry?.state !== "waiting") return entry;
    if (entry.isRow) {
      const why = "a call of the client can overtake its row";
      throw new Error(`job ${change.id} comes from the outbox, and ${why}: cancel or reschedule it with the outbox`);
    }
    if (!apply(entry, change)) throw conflict(change.id, "it would be due after its deadline");
    return entry;
  }

  /** @type {(target: Change) => Entry[]} */
  #all({ id, queue }) {
    return this.#entries.filter(({ job }) => job.id === id && job.queue === (queue ?? job.queue));
  }

  /** @type {(target: Change) => Entry | undefined} */
  #find({ id, queue }) {
    const found = this.#all({ id, queue });
    if (new Set(found.map(({ job }) => job.queue)).size > 1) throw conflict(id, "it is in several queues: name one");
    return found.at(-1);
  }

  /** @type {(target: Change) => Entry} */
  #waiting(target) {
    const entry = this.#find(target);
    if (entry?.state === "waiting") return entry;
    throw new Error(`job ${target.id}: expected a waiting job, got ${entry ? `a ${entry.state} one` : "none"}`);
  }
}

/**
 * An instance of `Outbox` that needs no connection.
 * @type {(write: ConstructorParameters<typeof Rows>[0]) => Rows}
 */
const outboxOf = (write) => Reflect.construct(Rows, [write], Outbox);

/** @type {(entry: Entry, change: Change) => boolean} */
function apply(entry, { due }) {
  if (due && missesDeadline({ ...entry.job, due }, Date.now())) return false;
  if (due) entry.job = { ...entry.job, due };
  else entry.state = "cancelled";
  return true;
}

/** @type {(entry: Entry) => FakeJob} */
const shown = ({ job, state }) => ({ ...toEnqueued(job), state });

/** @type {(result: unknown) => Partial<Entry>} */
const completed = (result) => ({ state: "completed", result: readUnlessEmpty(toBytes(result)) });

/** @type {(id: string, why: string) => RequestError} */
const conflict = (id, why) => new RequestError(`status 409: ${why}`, { ids: [id], status: 409, maybeDone: false });

/** @type {(ids: string[], options: Abortable | undefined) => void} */
function checkAborted(ids, { signal } = {}) {
  if (signal?.aborted) throw new RequestError("the call was aborted", { ids, maybeDone: false, cause: signal.reason });
}

/** @type {(job: CheckedJob) => boolean} */
function keepsByDefault({ meta }) {
  return meta.some(([key]) => key === "hourhand.id_until" || key === "hourhand.after_batch");
}

/**
 * Without a key of its own, a job stays in the order of the one that it replaces.
 * @type {(job: CheckedJob, old: CheckedJob) => CheckedJob}
 */
function replacing(job, old) {
  const hasKey = job.meta.some(([key]) => /^hourhand\.(ordering_key|limit_key|after_batch)$/.test(key));
  const inherited = hasKey ? [] : old.meta.filter(([key]) => key === "hourhand.ordering_key");
  return { ...job, meta: [...job.meta, ...inherited] };
}
