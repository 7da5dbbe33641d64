// Timers that `fetch` can ask about, and a clock that starts with the job.
import { current, needJob } from "./job.js";

const { setTimeout, setInterval, clearTimeout } = globalThis;
/** When each timer is due next. @type {Map<number, number>} */
const timers = new Map();
/** The signals of `AbortSignal.timeout`. @type {Map<AbortSignal, { due: number, expire: () => void }>} */
export const timeouts = new Map();

/**
 * Whether a request may block the job: nothing but the request's own timeout is due before the job's deadline.
 * @param {AbortSignal | null | undefined} signal
 */
export function mayBlock(signal) {
  if (timers.size === 0 && (!signal || timeouts.has(signal))) return true;
  const deadline = Number(current.job?.deadline);
  // Another signal can follow any timeout.
  const followed = signal && !timeouts.has(signal) ? Array.from(timeouts.values(), ({ due }) => due) : [];
  return [...timers.values(), ...followed].every((due) => due > deadline);
}

const NOTHING = new Blob();

/** Resolves when no other code is ready to run. The engine reads a `Blob` in a task. A timer would call the runner. */
export function afterMicrotasks() {
  return NOTHING.stream().getReader().read();
}

/**
 * @param {string} name
 * @param {typeof setInterval} start
 */
function timer(name, start) {
  /** @type {(callback: (...values: unknown[]) => void, ms?: number, ...values: unknown[]) => number} */
  return (callback, ms = 0, ...values) => {
    needJob(name);
    const id = Number(
      start(() => {
        if (start === setTimeout) timers.delete(id);
        try {
          callback(...values);
        } catch (thrown) {
          current.fail(thrown);
        }
      }, ms),
    );
    timers.set(id, Date.now() + (ms | 0));
    return id;
  };
}

/** @param {number} id */
function clear(id) {
  if (timers.delete(id)) clearTimeout(id);
}

Object.assign(globalThis, {
  setTimeout: timer("setTimeout", setTimeout),
  setInterval: timer("setInterval", setInterval),
  clearTimeout: clear,
  clearInterval: clear,
});

AbortSignal.timeout = (ms) => {
  needJob("AbortSignal.timeout");
  const controller = new AbortController();
  const expire = () => controller.abort(new DOMException(`not done within ${ms} ms`, "TimeoutError"));
  timeouts.set(controller.signal, { due: Date.now() + Math.ceil(ms), expire });
  setTimeout(expire, ms);
  return controller.signal;
};

// The engine's origin is a time of the build.
const sinceBuild = performance.now.bind(performance);
/** @type {{ now: number, date: number } | undefined} */
let origin;
function originOfJob() {
  if (current.job) origin ??= { now: sinceBuild(), date: Date.now() };
  return origin ?? { now: 0, date: Date.now() };
}
Object.defineProperties(performance, {
  now: { value: () => -originOfJob().now + (current.job ? sinceBuild() : 0) },
  timeOrigin: { get: () => originOfJob().date },
});
