// Jobs that a handler enqueues. The client reads its arguments in the same way.
/** @import { EnqueueOptions, EventOptions, Handler } from "../types/index.js" */
/** @import { Imports, WitNewJob } from "../types/runtime.js" */
import { refusable } from "./errors.js";
import { checkKeys, toId, toMs, toPayload, toText, wrong } from "./values.js";

/** The options that travel as metadata. */
const RESERVED = /** @type {const} */ ([
  ["orderingKey", "hourhand.ordering_key"],
  ["limitKey", "hourhand.limit_key"],
  ["batch", "hourhand.batch"],
  ["afterBatch", "hourhand.after_batch"],
]);
export const OPTIONS = ["delay", "at", "id", "idUntil", "queue", "priority", "maxAttempts", "timeout", "meta"].concat(
  "deadline",
  "onConflict",
  RESERVED.map(([option]) => option),
);

/** @type {(jobs: Imports["jobs"], kind: string | Handler, payload: unknown, options?: EnqueueOptions) => string} */
export function enqueue(jobs, kind, payload, options = {}) {
  checkKeys("options of enqueue", options, OPTIONS);
  const job = toNewJob(kind, payload, options);
  const onConflict = onConflictOf(options);
  if (onConflict) job.meta.push(["hourhand.on_conflict", onConflict]);
  return refusable(() => jobs.enqueue(job));
}

/** @type {(options: {id?: unknown, onConflict?: string | undefined}) => string | undefined} */
export function onConflictOf({ id, onConflict }) {
  if (onConflict === undefined) return undefined;
  if (!["keep", "reject", "replace", "reschedule"].includes(onConflict)) {
    throw wrong("onConflict", '"keep", "reject", "replace" or "reschedule"', onConflict);
  }
  if (id === undefined) throw wrong("onConflict", "an id beside it", undefined);
  return onConflict;
}

/** @type {(id: string, event: string, options: EventOptions, more?: string[]) => EnqueueOptions} */
export function asEvent(id, event, options, more = []) {
  checkKeys("options of send", options, ["queue", "eventId", ...more]);

  /** @type {Record<string, string>} */
  const meta = { "hourhand.to": toText(id, "id"), "hourhand.event": toText(event, "event") };
  if (options.eventId !== undefined) meta["hourhand.event_id"] = toId(options.eventId, "eventId");

  return { queue: options.queue, meta };
}

/** @type {(kind: string | Handler, payload: unknown, options: EnqueueOptions) => WitNewJob} */
export function toNewJob(kind, payload, options) {
  const { id, queue, priority = "normal", maxAttempts, timeout } = options;
  if (!["high", "normal", "low"].includes(priority)) throw wrong("priority", '"high", "normal" or "low"', priority);
  // The bindings would cut any other number to 32 bits. The runner checks the range.
  if (maxAttempts !== undefined && maxAttempts !== maxAttempts >>> 0) {
    throw wrong("maxAttempts", "a whole number from 1 to 1000", maxAttempts);
  }
  return {
    // With the alias, an application can be deployed before or after the renamed handler.
    kind: toText(typeof kind === "object" ? (kind?.alias ?? kind?.kind) : kind, "the kind of a job"),
    queue: queue === undefined ? undefined : toText(queue, "queue"),
    id: id === undefined ? undefined : toText(id, "id"),
    priority,
    due: dueOf(options),
    maxAttempts,
    timeoutMs: timeout === undefined ? undefined : BigInt(toMs(timeout, "timeout")),
    meta: metaOf(options),
    payload: toPayload(payload),
  };
}

/** @type {(options: EnqueueOptions) => WitNewJob["due"]} */
export function dueOf({ delay, at }) {
  if (at === undefined) return { tag: "in", val: delay === undefined ? 0n : BigInt(toMs(delay, "delay")) };
  if (delay !== undefined) throw new TypeError("due time: expected delay or at, got both");
  const ms = at instanceof Date ? at.getTime() : at;
  if (!Number.isFinite(ms)) throw wrong("at", "a valid Date, or milliseconds since 1970", ms);
  return { tag: "at", val: BigInt(toMs(ms, "at")) };
}

/** @type {(options: EnqueueOptions) => [string, string][]} */
function metaOf(options) {
  const { meta = [], idUntil, deadline } = options;
  if (typeof meta !== "object" || meta === null) throw wrong("meta", "an object of strings", meta);
  /** @type {[string, string][]} */
  const pairs = [];
  for (const [key, value] of Symbol.iterator in meta ? meta : Object.entries(meta)) {
    if (value !== undefined) pairs.push([toText(key, "a key of meta"), toText(value, `meta ${key}`)]);
  }
  for (const [option, key] of RESERVED) {
    if (options[option] !== undefined) pairs.push([key, toText(options[option], option)]);
  }
  if (idUntil !== undefined) {
    const isEvent = idUntil === "started" || idUntil === "ended";
    pairs.push([
      "hourhand.id_until",
      isEvent ? idUntil : String(toMs(idUntil, 'idUntil, unless "started" or "ended"')),
    ]);
  }
  if (deadline === undefined) return pairs;
  const isTime = deadline instanceof Date;
  const ms = toMs(isTime ? deadline.getTime() : deadline, "deadline, unless a valid Date");
  if (typeof deadline === "number" && ms > 1e12) throw wrong("deadline", "a duration, or a time as a Date", deadline);
  return [...pairs.filter(([key]) => key !== "hourhand.deadline"), ["hourhand.deadline", isTime ? `@${ms}` : `${ms}`]];
}
