// What a runner refuses of a new job, for the client and for tests. Handlers leave these checks to the runner.
/** @import { Refusal } from "../types/index.js" */
/** @import { WitNewJob } from "../types/runtime.js" */
import { ATTEMPTS_MAX, DAY_MS, NAME, NAME_RULE } from "./settings.js";

/** @typedef {WitNewJob & {id: string, queue: string}} NewJob */

export const KIB = 1 << 10;
export const MIB = 1 << 20;
/** 100 years. */
const DELAY_MS_MAX = 36_525 * DAY_MS;
/** A job has at most one of these. */
const KEYS = ["hourhand.ordering_key", "hourhand.limit_key", "hourhand.after_batch"];

/**
 * An error as the bindings throw it.
 * @type {(tag: string, val: unknown) => Error}
 */
export function thrown(tag, val) {
  return Object.assign(new Error(tag), { payload: { tag, val } });
}

/** @type {(holds: unknown, message: string, refusal?: Refusal) => void} */
export function expect(holds, message, refusal = "invalid") {
  if (!holds) throw thrown(refusal, message);
}

const encoder = new TextEncoder();
const quote = JSON.stringify;

/** @type {(text: string, bytesMax: number) => boolean} */
export function isLine(text, bytesMax) {
  return text !== "" && encoder.encode(text).length <= bytesMax && !/\p{Cc}/u.test(text);
}

/** @type {(name: string) => void} */
export function checkName(name) {
  expect(NAME.test(name), `invalid name ${quote(name)}: expected ${NAME_RULE}`);
}

/** @type {(id: string) => void} */
export function checkId(id) {
  expect(
    isLine(id, 200) && id.trim() === id,
    `invalid id ${quote(id)}: expected 1 to 200 bytes, no control characters, no white space at either end`,
  );
}

/** @type {(due: NewJob["due"]) => void} */
export function checkDue(due) {
  const latest = due.tag === "in" ? DELAY_MS_MAX : Date.now() + DELAY_MS_MAX - DAY_MS;
  expect(due.val <= latest, "due time: expected at most 100 years ahead");
}

/**
 * Whether the job would wait until its deadline. Without `now`, only two durations are compared.
 * @type {(job: NewJob, now?: number) => boolean}
 */
export function missesDeadline({ meta, due }, now = NaN) {
  const text = Object.fromEntries(meta)["hourhand.deadline"];
  const aheadMs = Number(due.val) - (due.tag === "at" ? now : 0);
  const leftMs = text?.startsWith("@") ? Number(text.slice(1)) - now : Number(text);
  return leftMs <= aheadMs && (aheadMs > 0 || text === "0");
}

/**
 * The job may have the reserved metadata of `inherited`.
 * @type {(job: NewJob, inherited?: Record<string, string>, now?: number) => void}
 */
export function checkJob(job, inherited = {}, now = NaN) {
  const { kind, queue, id, payload, due, maxAttempts = 1, timeoutMs = 1n } = job;
  checkName(kind);
  checkName(queue);
  expect(!kind.endsWith(".-"), `invalid kind ${kind}: no kind ends with .-`);
  checkId(id);
  expect(payload.length <= MIB, `payload of ${payload.length} bytes: expected at most 1 MiB`);
  checkDue(due);
  expect(maxAttempts >= 1 && maxAttempts <= ATTEMPTS_MAX, `max_attempts of ${maxAttempts}: expected 1 to 1000`);
  expect(timeoutMs >= 1 && timeoutMs <= DAY_MS, `timeout of ${timeoutMs} ms: expected 1 ms to 24 h`);
  checkMeta(job, inherited);
  expect(!missesDeadline(job, now), "deadline: expected later than the job's due time");
}

/** @type {(text: string) => boolean} */
function isTime(text) {
  const [, day] =
    /^(\d{4}-\d\d-\d\d)[T ]([01]\d|2[0-3]):[0-5]\d(:[0-5]\d(\.\d{1,9})?)?(Z|[+-][01]\d(:?[0-5]\d)?)(\[[\w/+-]+\])?$/i.exec(
      text,
    ) ?? [];
  // `Date` takes February 30 as a day in March.
  return day !== undefined && new Date(day).toJSON()?.startsWith(day);
}

/** @typedef {[(value: string) => boolean, expected: string]} Rule */
/** @type {Rule} */
const KEY = [(value) => isLine(value, 200), "1 to 200 bytes without control characters"];
/** @type {Rule} */
const BATCH = [
  (value) => isLine(value, 194) && !/["\\]|^\s|\s$/.test(value),
  "1 to 194 bytes without control characters, quotes and backslashes, and no white space at either end",
];
/** @type {Rule} */
const MS = [(value) => /^\d{1,19}$/.test(value), "milliseconds"];
/** @type {Rule} */
export const STEP_NAME = [(name) => isLine(name, 100) && name.trim() === name, "a trimmed line of 1 to 100 bytes"];
/** @type {Rule} */
export const EVENT_NAME = [(name) => STEP_NAME[0](name) && !name.includes("@"), `${STEP_NAME[1]}, without @`];
/** @type {Record<string, Rule | undefined>} */
const RESERVED = {
  "hourhand.to": [(id) => isLine(id, 200) && id.trim() === id, "the id of a job"],
  "hourhand.event": EVENT_NAME,
  "hourhand.event_id": STEP_NAME,
  "hourhand.ordering_key": KEY,
  "hourhand.limit_key": KEY,
  "hourhand.batch": BATCH,
  "hourhand.after_batch": BATCH,
  "hourhand.depth": [(value) => /^\d{1,9}$/.test(value), "a whole number"],
  "hourhand.expires_in": [(value) => MS[0](value) && Number(value) <= DELAY_MS_MAX, "milliseconds, at most 100 years"],
  "hourhand.deadline": [
    (value) => /^@?\d{1,15}$/.test(value) && !(Number(value) > DELAY_MS_MAX),
    "milliseconds, at most 100 years, or @ and milliseconds since 1970",
  ],
  "hourhand.at_latest": MS,
  "hourhand.id_until": [(value) => /^(started|ended|\d{1,19})$/.test(value), "started, ended or milliseconds"],
  "hourhand.scheduled_for": [isTime, "a time such as 2026-12-01T09:00:00Z"],
};

/** @type {(job: NewJob, inherited: Record<string, string>) => void} */
function checkMeta(job, inherited) {
  const { meta } = job;
  const bytes = encoder.encode(meta.flat().join("")).length;
  expect(bytes <= 4 * KIB, `meta of ${bytes} bytes: expected at most 4 KiB`);
  for (const [key, value] of meta) {
    expect(key !== "", "empty meta key: expected a name before the value");
    if (!key.startsWith("hourhand.") || inherited[key] === value) continue;
    const rule = RESERVED[key];
    if (!rule) throw thrown("invalid", `${key}: keys that begin with "hourhand." are reserved: choose another key`);
    expect(rule[0](value), `${key}: expected ${rule[1]}, got ${quote(value)}`);
  }
  const keys = meta.filter(([key]) => KEYS.includes(key));
  expect(keys.length <= 1, "ordering key, limit key and after_batch: expected one of them, got more");

  const values = Object.fromEntries(meta);
  const event = values["hourhand.event"];
  expect(!event || job.payload.length <= 60 * KIB, `event of ${job.payload.length} bytes: expected at most 60 KiB`);
  if ("hourhand.event_id" in values) {
    expect(event && values["hourhand.to"], "hourhand.event_id: expected hourhand.to and hourhand.event beside it");
  }

  const after = values["hourhand.after_batch"];
  if (after === undefined) return;
  expect(after !== values["hourhand.batch"], "a job cannot come after its own batch");
  expect(job.payload.length === 0, "payload of a job that comes after a batch: expected none");
}
