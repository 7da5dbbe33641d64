// The state and the enqueued jobs of a test, with the refusals of a runner.
/** @import { Imports } from "../../types/runtime.js" */
/** @import { EnqueuedJob } from "../../types/testing.js" */
/** @import { NewJob } from "../checks.js" */
import { checkJob, expect, isLine, KIB, MIB } from "../checks.js";
import { readUnlessEmpty } from "../values.js";

const encoder = new TextEncoder();
const quote = JSON.stringify;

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

/**
 * Appends to `jobs`. The handler may pass on `inherited`, the metadata of its own job.
 * @type {(jobs: NewJob[], inherited: Record<string, string>, earlier?: number) => Imports["jobs"]}
 */
export function fakeJobs(jobs, inherited, earlier = 0) {
  const lanes = new Set();
  let payloadBytes = 0;
  return {
    enqueue(given) {
      const { kind, queue = kind, id = `child-${earlier + jobs.length}`, payload } = given;
      const job = { ...given, queue, id, payload: new Uint8Array(payload) };
      // A runner replaces or removes these keys.
      const isRunners = /^hourhand\.((depth|parent|receipt|outbox_row)|on_conflict)$/;
      checkJob({ ...job, meta: job.meta.filter(([key]) => !isRunners.test(key)) }, inherited);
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

/** @type {(job: NewJob) => EnqueuedJob} */
export function toEnqueued({ id, kind, queue, payload, priority, due, maxAttempts, timeoutMs, meta }) {
  /** @type {EnqueuedJob} */
  const job = { id, kind, queue, payload: readUnlessEmpty(payload), priority, meta: Object.fromEntries(meta) };
  if (due.tag === "at") job.at = new Date(Number(due.val));
  else if (due.val > 0) job.delayMs = Number(due.val);
  if (maxAttempts !== undefined) job.maxAttempts = maxAttempts;
  if (timeoutMs !== undefined) job.timeoutMs = Number(timeoutMs);
  return job;
}
