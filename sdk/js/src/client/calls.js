// Checks the arguments of calls, and writes them as the HTTP API and the outbox table take them.
/** @import { DueOptions, Id, JobOptions, NewJob as GivenJob, RowTarget } from "../../types/client.js" */
/** @import { EventOptions, Handler } from "../../types/index.js" */
/** @import { NewJob } from "../checks.js" */
import { createHash } from "node:crypto";
import { checkDue, checkId, checkJob, checkName, expect, isLine } from "../checks.js";
import { asEvent, dueOf, OPTIONS, onConflictOf, toNewJob } from "../enqueue.js";
import { refusable } from "../errors.js";
import { asBytes, checkKeys, toId, toMs, toText, wrong } from "../values.js";

/** @typedef {NewJob & {onConflict: string | undefined, json: string}} CheckedJob */
/** @typedef {{id: string, queue: string | undefined, kind?: string, due?: NewJob["due"]}} Change A cancel, or a reschedule. */

const JOB_OPTIONS = [...OPTIONS, "expiresIn", "atLatest", "traceparent"];
/** The metadata that has a key of its own in the JSON. */
const LIFTED = /^hourhand\.(ordering_key|limit_key|batch|after_batch|(id_until|deadline|expires_in|at_latest))$/;

/**
 * `more` names the options that the caller reads itself.
 * @type {(kind: string | Handler, payload: unknown, options: JobOptions, more?: string[]) => CheckedJob}
 */
export function checkedJob(kind, payload, options, more = []) {
  checkKeys("options of enqueue", options, [...JOB_OPTIONS, ...more]);
  const { expiresIn, atLatest, traceparent } = options;
  const onConflict = onConflictOf(options);
  for (const option of /** @type {const} */ (["idUntil", "atLatest"])) {
    if (options[option] !== undefined && options.id === undefined) throw wrong(option, "an id beside it", undefined);
  }
  const given = toNewJob(kind, payload, { ...options, id: options.id === undefined ? undefined : toId(options.id) });
  const job = { ...given, id: given.id ?? crypto.randomUUID(), queue: given.queue ?? given.kind };
  if (expiresIn !== undefined) job.meta.push(["hourhand.expires_in", String(toMs(expiresIn, "expiresIn"))]);
  if (atLatest !== undefined) job.meta.push(["hourhand.at_latest", String(toMs(atLatest, "atLatest"))]);
  refusable(() => {
    checkJob(job, {}, Date.now());
    const delayMs = Math.max(0, Number(job.due.val) - (job.due.tag === "at" ? Date.now() : 0));
    const expiresMs = Number(Object.fromEntries(job.meta)["hourhand.expires_in"] ?? Infinity);
    expect(expiresMs > delayMs, `expiresIn of ${expiresMs} ms: expected longer than until the job is due`);
    expect(
      traceparent === undefined || isLine(toText(traceparent, "traceparent"), 128),
      "invalid traceparent: expected 1 to 128 bytes without control characters",
    );
  });
  return { ...job, onConflict, json: jsonOf(job, options, asBytes(payload) !== undefined) };
}

/** @type {(kind: string | Handler, id: Id, event: string, payload: unknown, options: EventOptions, more?: string[]) => CheckedJob} */
export function checkedEvent(kind, id, event, payload, options, more) {
  const to = toId(id);
  const job = checkedJob(kind, payload, asEvent(to, event, options, more));
  const eventId = Object.fromEntries(job.meta)["hourhand.event_id"];
  const address = { to, event, event_id: eventId };

  return {
    ...job,
    id: eventJobId(to, event, eventId),
    priority: "high",
    meta: [...job.meta, ["hourhand.id_until", "ended"]],
    json: jsonOf({ ...job, meta: [] }, options, asBytes(payload) !== undefined, address),
  };
}

/** @type {(to: string, event: string, eventId?: string) => string} The id that a runner gives to an event's job. */
function eventJobId(to, event, eventId) {
  const fullId = eventId === undefined ? `${to}@${event}` : `${to}@${event}@${eventId}`;
  if (isLine(fullId, 200)) return fullId;

  const hashedText = eventId === undefined ? to : fullId;
  const hash = createHash("sha256").update(hashedText).digest("hex");
  return `${hash}@${event}`;
}

/** @type {(job: NewJob, options: JobOptions, isBytes: boolean, address?: object) => string} */
function jsonOf(job, options, isBytes, address = { id: job.id }) {
  /** @type {Record<string, unknown>} */
  const keys = {
    kind: job.kind,
    ...address,
    queue: options.queue,
    ...(job.due.tag === "at" || job.due.val > 0 ? dueKeys(job.due) : {}),
    on_conflict: options.onConflict,
    priority: options.priority,
    max_attempts: job.maxAttempts,
    timeout: job.timeoutMs && `${job.timeoutMs}ms`,
    traceparent: options.traceparent,
  };
  const meta = job.meta.filter(([key]) => !LIFTED.test(key));
  if (meta.length > 0) keys.meta = Object.fromEntries(meta);
  for (const [key, value] of job.meta) {
    const [, name, isDuration] = LIFTED.exec(key) ?? [];
    if (name) keys[name] = isDuration && /^\d+$/.test(value) ? `${value}ms` : value;
    if (name === "deadline" && value.startsWith("@")) keys[name] = new Date(Number(value.slice(1))).toISOString();
  }
  const payload = Buffer.from(job.payload);
  if (isBytes) keys.payload_base64 = payload.toString("base64");
  const json = JSON.stringify(keys);
  return isBytes || payload.length === 0 ? json : `${json.slice(0, -1)},"payload":${payload}}`;
}

/** @type {(jobs: Iterable<GivenJob>) => CheckedJob[]} */
export function checkedJobs(jobs) {
  if (!(Symbol.iterator in Object(jobs))) throw wrong("enqueueMany", "an array of jobs", jobs);
  return Array.from(jobs, (job, index) => {
    try {
      return checkedJob(job?.kind, job?.payload, job, ["kind", "payload"]);
    } catch (/** @type {any} */ error) {
      error.message = `job ${index + 1}: ${error.message}`;
      throw error;
    }
  });
}

/** @type {(call: string, id: Id, options: RowTarget, more?: string[]) => Change} */
export function checkedTarget(call, id, options, more = []) {
  checkKeys(`options of ${call}`, options, ["queue", ...more]);
  const target = { id: toId(id), queue: options.queue, kind: options.kind };
  refusable(() => checkId(target.id));
  refusable(() => target.queue === undefined || checkName(toText(target.queue, "queue")));
  refusable(() => target.kind === undefined || checkName(toText(target.kind, "kind")));
  return target;
}

/** @type {(id: Id, options: RowTarget & DueOptions, more?: string[]) => Change} */
export function checkedReschedule(id, options, more = []) {
  const target = checkedTarget("reschedule", id, options, ["delay", "at", ...more]);
  if (options.delay === undefined && options.at === undefined) throw wrong("due time", "delay or at", undefined);
  const due = dueOf(options);
  refusable(() => checkDue(due));
  return { ...target, due };
}

/** @type {(due: NewJob["due"]) => Record<string, string>} */
export function dueKeys({ tag, val }) {
  return tag === "at" ? { at: new Date(Number(val)).toISOString() } : { delay: `${val}ms` };
}
