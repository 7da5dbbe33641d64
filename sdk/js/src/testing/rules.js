// The state and the enqueued jobs of a test, with the refusals of a runner.
/** @import { Refusal } from "../../types/index.js" */
/** @import { Imports, WitNewJob } from "../../types/runtime.js" */
import { ATTEMPTS_MAX, DAY_MS, NAME, NAME_RULE } from "../settings.js";

const KIB = 1 << 10;
const MIB = 1 << 20;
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
function expect(holds, message, refusal = "invalid") {
  if (!holds) throw thrown(refusal, message);
}

const encoder = new TextEncoder();
const quote = JSON.stringify;

/** @type {(text: string, bytesMax: number) => boolean} */
function isLine(text, bytesMax) {
  return text !== "" && encoder.encode(text).length <= bytesMax && !/\p{Cc}/u.test(text);
}

/**
 * Changes `entries` in place.
 * @type {(entries: Map<string, Uint8Array>) => Imports["state"]}
 */
export function fakeState(entries) {
  /** @type {Map<string, {found: number, written: number}>} */
  const touched = new Map();
  /** @type {(key: string, written?: number) => void} */
  const touch = (key, written = touched.get(key)?.written ?? 0) => {
    expect(isLine(key, 256), `invalid state key ${quote(key)}: expected 1 to 256 bytes without control characters`);
    const found = touched.get(key)?.found ?? entries.get(key)?.length ?? 0;
    const others = [...touched].filter(([other]) => other !== key);
    expect(others.length < 200, "an attempt may read or change at most 200 entries of state", "limit");
    const bytes = others.reduce((sum, [, other]) => sum + other.found + other.written, found + written);
    expect(bytes <= 4 * MIB, "an attempt may read and change at most 4 MiB of state", "limit");
    touched.set(key, { found, written });
  };
  return {
    get(key) {
      touch(key);
      return entries.get(key)?.slice();
    },
    set(key, value) {
      const { length } = value;
      expect(length <= 64 * KIB, `state entry ${quote(key)} of ${length} bytes: expected at most 64 KiB`, "limit");
      touch(key, length);
      entries.set(key, new Uint8Array(value));
    },
    delete(key) {
      touch(key, 0);
      entries.delete(key);
    },
    increment(key, by) {
      touch(key);
      const digits = entries.has(key) ? new TextDecoder().decode(entries.get(key)) : "0";
      expect(/^-?\d{1,19}$/.test(digits), `state entry ${quote(key)}: expected a whole number in decimal digits`);
      const sum = BigInt(digits) + by;
      expect(BigInt.asIntN(64, sum) === sum, `state entry ${quote(key)} would not fit into 64 bits`);
      entries.set(key, encoder.encode(String(sum)));
      return sum;
    },
  };
}

/** @typedef {WitNewJob & {id: string, queue: string}} NewJob */

/**
 * Appends to `jobs`. The handler may pass on `inherited`, the metadata of its own job.
 * @type {(jobs: NewJob[], inherited: Record<string, string>) => Imports["jobs"]}
 */
export function fakeJobs(jobs, inherited) {
  const lanes = new Set();
  let payloadBytes = 0;
  return {
    enqueue(given) {
      const { kind, queue = kind, id = `child-${jobs.length}`, payload } = given;
      const job = { ...given, queue, id, payload: new Uint8Array(payload) };
      checkJob(job);
      checkMeta(job, inherited);
      const lane = `${queue} ${kind}`;
      expect(jobs.length < 2_000, "an attempt may enqueue at most 2000 jobs", "limit");
      expect(payloadBytes + payload.length <= 4 * MIB, "an attempt may enqueue at most 4 MiB of payloads", "limit");
      expect(lanes.has(lane) || lanes.size < 64, "an attempt may enqueue to at most 64 queues and kinds", "limit");
      lanes.add(lane);
      payloadBytes += payload.length;
      jobs.push(job);
      return id;
    },
  };
}

/** @type {(job: NewJob) => void} */
function checkJob({ kind, queue, id, payload, due, maxAttempts = 1, timeoutMs = 1n }) {
  for (const name of [kind, queue]) expect(NAME.test(name), `invalid name ${quote(name)}: expected ${NAME_RULE}`);
  expect(!kind.endsWith(".-"), `invalid kind ${kind}: no kind ends with .-`);
  expect(
    isLine(id, 200) && id.trim() === id,
    `invalid id ${quote(id)}: expected 1 to 200 bytes, no control characters, no white space at either end`,
  );
  expect(payload.length <= MIB, `payload of ${payload.length} bytes: expected at most 1 MiB`);
  const latest = due.tag === "in" ? DELAY_MS_MAX : Date.now() + DELAY_MS_MAX - DAY_MS;
  expect(due.val <= latest, "due time: expected at most 100 years ahead");
  expect(maxAttempts >= 1 && maxAttempts <= ATTEMPTS_MAX, `max_attempts of ${maxAttempts}: expected 1 to 1000`);
  expect(timeoutMs >= 1 && timeoutMs <= DAY_MS, `timeout of ${timeoutMs} ms: expected 1 ms to 24 h`);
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
const MS = [(value) => /^\d+$/.test(value), "milliseconds"];
/** @type {Record<string, Rule | undefined>} */
const RESERVED = {
  "hourhand.ordering_key": KEY,
  "hourhand.limit_key": KEY,
  "hourhand.batch": BATCH,
  "hourhand.after_batch": BATCH,
  "hourhand.expires_in": MS,
  "hourhand.at_latest": MS,
  "hourhand.id_until": [(value) => /^(started|ended|\d+)$/.test(value), "started, ended or milliseconds"],
  "hourhand.scheduled_for": [(value) => !Number.isNaN(Date.parse(value)), "a time such as 2026-12-01T09:00:00Z"],
};

/** @type {(job: NewJob, inherited: Record<string, string>) => void} */
function checkMeta(job, inherited) {
  // A runner replaces these.
  const meta = job.meta.filter(([key]) => !/^hourhand\.(depth|parent|receipt)$/.test(key));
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
  const { "hourhand.batch": batch, "hourhand.after_batch": after } = Object.fromEntries(meta);
  if (after === undefined) return;
  expect(after !== batch, "a job cannot come after its own batch");
  expect(job.payload.length === 0, "payload of a job that comes after a batch: expected none");
}
