// The client of the HTTP API.
/** @import { Abortable, ClientOptions, DueOptions, Enqueued, Id, JobOptions, NewJob, Target } from "../../types/client.js" */
/** @import { CancelDetails, Cancelled, Rescheduled, ResultOptions, SendOptions } from "../../types/client.js" */
/** @import { Handler } from "../../types/index.js" */
/** @import { Change, CheckedJob } from "./calls.js" */
/** @import { Answer } from "./http.js" */
import { KIB } from "../checks.js";
import { checkKeys, readUnlessEmpty, toMs } from "../values.js";
import { checkedEvent, checkedJob, checkedJobs, checkedReschedule, checkedTarget, dueKeys } from "./calls.js";
import { JobFailed, RequestError, ResultTimeout } from "./errors.js";
import { Http, pause } from "./http.js";

/** The limits of one request. A larger payload gets a request of its own. */
const JOBS_MAX = 250;
const PAYLOAD_BYTES_MAX = 256 * KIB;
/** The longest wait of one request for a result, and the time for its answer beyond that. */
const WAIT_MS_MAX = 20_000;
const GRACE_MS = 5_000;
/** The `result` of the problems that are ordinary answers to a cancel or a reschedule. */
const ORDINARY = ["not_found", "conflict", "rescheduled"];

/** The method that stores one checked job. The fake has its own. */
export const POST = Symbol();

export class Client {
  #http;

  /** @param {ClientOptions} options */
  constructor(options = {}) {
    this.#http = new Http(options);
  }

  /** @type {(kind: string | Handler, payload?: unknown, options?: JobOptions & Abortable) => Promise<Enqueued>} */
  async enqueue(kind, payload, options = {}) {
    const job = checkedJob(kind, payload, options, ["signal"]);
    return this[POST](job, options, this.#isUnsafe(job));
  }

  /** @type {(kind: string | Handler, id: Id, event: string, payload?: unknown, options?: SendOptions) => Promise<any>} */
  async send(kind, id, event, payload, options = {}) {
    const job = checkedEvent(kind, id, event, payload, options, ["wait", "signal"]);
    const timeout = options.wait === undefined ? undefined : toMs(options.wait, "wait");
    // A run ignores the repeat of an event.
    const sent = await this[POST](job, options, false);
    if (timeout === undefined) return sent;
    const delivery = await this.result(sent.id, { queue: job.queue, timeout, signal: options.signal });
    const isStored = delivery === "delivered" || delivery === "late";
    return sent.result === "kept" && isStored ? "repeat" : delivery;
  }

  /** @type {(job: CheckedJob, options: Abortable, isUnsafe: boolean) => Promise<Enqueued>} */
  async [POST](job, options, isUnsafe) {
    const { json } = await this.#http.send({
      ids: [job.id],
      method: "POST",
      path: () => "/v1/jobs",
      body: job.json,
      isAnswer: (status, json) => status < 300 && json.due_at,
      isUnsafe,
      signal: options.signal,
    });
    return enqueuedOf(json);
  }

  /** @type {(jobs: Iterable<NewJob>, options?: Abortable) => Promise<Enqueued[]>} */
  async enqueueMany(jobs, options = {}) {
    checkKeys("options of enqueueMany", options, ["signal"]);
    const checked = checkedJobs(jobs);
    const ids = checked.map((job) => job.id);
    /** @type {Enqueued[]} */
    const enqueued = [];
    for (const part of split(checked)) {
      const { json } = await this.#http.send({
        ids,
        method: "POST",
        path: () => "/v1/jobs",
        body: `[${part.map((job) => job.json).join(",")}]`,
        isAnswer: (status, json) => status < 300 && json.items?.length === part.length,
        isUnsafe: part.some((job) => this.#isUnsafe(job)),
        maybeDone: enqueued.length > 0,
        signal: options.signal,
      });
      enqueued.push(...json.items.map(enqueuedOf));
    }
    return enqueued;
  }

  /** @type {(id: Id, options?: Target & Abortable) => Promise<Cancelled>} */
  async cancel(id, options = {}) {
    const { result } = await this.cancelWithDetails(id, options);
    return result;
  }

  /** @type {(id: Id, options?: Target & Abortable) => Promise<CancelDetails>} */
  async cancelWithDetails(id, options = {}) {
    const { json } = await this.#change("cancel", checkedTarget("cancel", id, options, ["signal"]), options);
    // An earlier call, or a try whose answer was lost, may have cancelled the job.
    const result = json.state === "cancelled" ? "cancelled" : wordOf(json);
    return { result, started: json.started };
  }

  /** @type {(id: Id, options: Target & DueOptions & Abortable) => Promise<Rescheduled>} */
  async reschedule(id, options) {
    const { status, json } = await this.#change("reschedule", checkedReschedule(id, options, ["signal"]), options);
    return status === 200 ? "rescheduled" : wordOf(json);
  }

  /** @type {(id: Id, options?: ResultOptions) => Promise<any>} */
  async result(id, options = {}) {
    let target = checkedTarget("result", id, options, ["timeout", "signal"]);
    const end = performance.now() + toMs(options.timeout ?? "30s", "timeout");
    const leftMs = () => Math.max(0, Math.ceil(end - performance.now()));
    for (let everyMs = 50; ; everyMs = Math.min(2 * everyMs, 500)) {
      const next = performance.now() + everyMs;
      const { status, json, afterMs } = await this.#http.send({
        ids: [String(id)],
        method: "GET",
        path: () => pathOf("result", target, { wait: `${Math.min(leftMs(), WAIT_MS_MAX)}ms` }),
        // The job may be a row of the outbox table that no runner has sent yet.
        isAnswer: (status, json) => (status < 300 ? json.state : json.result === "not_found" && status === 404),
        timeMs: leftMs() + GRACE_MS,
        waitMs: WAIT_MS_MAX,
        signal: options.signal,
      });
      if (status === 200) return resultOf(String(id), json);
      // If a newer job has taken its id, the job has another name.
      if (status === 202) target = { id: json.id ?? target.id, queue: json.queue ?? target.queue };
      if (leftMs() === 0) throw new ResultTimeout(String(id), json.state ?? undefined);
      await pause(Math.min(Math.max(next - performance.now(), afterMs), leftMs()), options.signal);
    }
  }

  /** @type {(action: string, change: Change, options: Abortable) => Promise<Answer>} */
  #change(action, change, { signal }) {
    return this.#http.send({
      ids: [change.id],
      method: "POST",
      path: () => pathOf(action, change, change.due && dueKeys(change.due)),
      // An unknown route has the status 404 too, and an id in several queues 409.
      isAnswer: (status, json) => (status === 200 ? json.id : ORDINARY.includes(json.result)),
      signal,
    });
  }

  /**
   * Whether a repeat can make a second job, because the first job has run and freed its id meanwhile.
   * @type {(job: CheckedJob) => boolean}
   */
  #isUnsafe({ onConflict, meta }) {
    const isShort = meta.some(([key, value]) => key === "hourhand.id_until" && !(+value > 2 * this.#http.timeoutMs));
    const expires = meta.some(([key, value]) => key === "hourhand.deadline" && +value <= 2 * this.#http.timeoutMs);
    return isShort || expires || onConflict === "replace" || onConflict === "reschedule";
  }
}

/**
 * A job that is not found has a state if it has ended, and its record is gone.
 * @type {(json: any) => any}
 */
function wordOf({ result, state }) {
  return result === "conflict" || (result === "not_found" && state) ? "too_late" : result;
}

/** @type {(action: string, target: Change, parameters?: Record<string, string>) => string} */
function pathOf(action, { id, queue }, parameters) {
  // URLs drop these segments from their path, also if they are percent-encoded.
  const isDots = id === "." || id === "..";
  const query = String(new URLSearchParams({ ...(isDots && { job: id }), ...(queue && { queue }), ...parameters }));
  return `/v1/jobs/${isDots ? "-" : encodeURIComponent(id)}/${action}${query && "?"}${query}`;
}

/** @type {(jobs: CheckedJob[]) => CheckedJob[][]} */
function split(jobs) {
  /** @type {CheckedJob[][]} */
  const parts = [];
  let bytes = Infinity;
  for (const job of jobs) {
    bytes += job.payload.length;
    if (bytes > PAYLOAD_BYTES_MAX || parts[parts.length - 1].length === JOBS_MAX) {
      parts.push([]);
      bytes = job.payload.length;
    }
    parts[parts.length - 1].push(job);
  }
  return parts;
}

/** @type {(json: any) => Enqueued} */
function enqueuedOf({ id, result, state, due_at }) {
  return { id, result, state, dueAt: new Date(due_at) };
}

/** @type {(id: string, job: any) => unknown} */
function resultOf(id, { state, error, result, result_base64, result_not_kept }) {
  if (state !== "completed") throw new JobFailed(id, state, error);
  const bytes = result_base64 ? Buffer.from(result_base64, "base64") : Buffer.from(result ?? "");
  if (result_not_kept) {
    throw new RequestError(`it has completed, but ${result_not_kept}`, { ids: [id], status: 200, maybeDone: false });
  }
  return readUnlessEmpty(new Uint8Array(bytes));
}
