// Timers as in Node.js, which loop.js runs, and a clock that starts with the job.
import { current, needJob } from "./job.js";

const DELAY_MS_MAX = 2 ** 31 - 1;
/** The engine's clock, in milliseconds since a time of the build. */
export const now = performance.now.bind(performance);
/** The pending timers, the earliest first. @type {Timeout[]} */
export const timers = [];
/** The timers of `AbortSignal.timeout`. @type {WeakMap<AbortSignal, Timeout>} */
export const timeouts = new WeakMap();
/** Timers that were converted to a number, which is the index plus 1. @type {Timeout[]} */
const numbered = [];

export class Timeout {
  due = 0;
  isCleared = false;
  #hasRef = true;
  #number = 0;

  /**
   * @param {() => void} callback
   * @param {number} ms
   * @param {boolean} repeats
   */
  constructor(callback, ms, repeats) {
    this.callback = callback;
    this.ms = ms;
    this.repeats = repeats;
    this.start(ms);
  }

  /** @param {number} ms */
  start(ms) {
    current.beforeEffect();
    this.due = now() + ms;
    timers.splice(placeAfter(this.due), 0, this);
  }

  /** Returns whether the timer was pending. */
  stop() {
    const at = timers.lastIndexOf(this, placeAfter(this.due));
    if (at >= 0) timers.splice(at, 1);
    return at >= 0;
  }

  fire() {
    this.stop();
    if (this.repeats) this.start(this.ms);
    this.callback();
  }

  refresh() {
    this.stop();
    if (!this.isCleared) this.start(this.ms);
    return this;
  }

  close() {
    clear(this);
    return this;
  }

  ref() {
    this.#hasRef = true;
    return this;
  }

  unref() {
    this.#hasRef = false;
    return this;
  }

  hasRef() {
    return this.#hasRef;
  }

  [Symbol.toPrimitive]() {
    this.#number ||= numbered.push(this);
    return this.#number;
  }
}

/** @param {number} due */
function placeAfter(due) {
  let low = 0;
  for (let high = timers.length; low < high;) {
    const middle = (low + high) >> 1;
    if (timers[middle].due <= due) low = middle + 1;
    else high = middle;
  }
  return low;
}

/** @type {(name: string, callback: unknown, ms: number, values: unknown[]) => Timeout} */
function set(name, callback, ms, values) {
  needJob(name);
  if (typeof callback !== "function") throw new TypeError(`${name}: expected a function, got ${typeof callback}`);
  const delay = ms >= 1 && ms <= DELAY_MS_MAX ? Math.trunc(ms) : 1;
  const call = () => void callback.apply(timer, values);
  const timer = new Timeout(call, name === "setImmediate" ? 0 : delay, name === "setInterval");
  return timer;
}

/** @param {unknown} given */
function clear(given) {
  const timer = given instanceof Timeout ? given : numbered[Number(given) - 1];
  if (!timer) return;
  timer.isCleared = true;
  timer.stop();
}

/** @type {Record<string, (...values: any[]) => unknown>} */
const functions = {
  setTimeout: (callback, ms, ...values) => set("setTimeout", callback, ms, values),
  setInterval: (callback, ms, ...values) => set("setInterval", callback, ms, values),
  setImmediate: (callback, ...values) => set("setImmediate", callback, 0, values),
};
Object.assign(globalThis, functions, { clearTimeout: clear, clearInterval: clear, clearImmediate: clear });

AbortSignal.timeout = (ms) => {
  const controller = new AbortController();
  const expire = () => controller.abort(new DOMException("The operation was aborted due to timeout", "TimeoutError"));
  timeouts.set(controller.signal, set("AbortSignal.timeout", expire, ms, []).unref());
  return controller.signal;
};

/** @type {{ now: number, date: number } | undefined} */
let origin;
function originOfJob() {
  if (current.job) origin ??= { now: now(), date: Date.now() };
  return origin ?? { now: 0, date: Date.now() };
}
function msSinceOrigin() {
  if (!current.job) return 0;
  const start = originOfJob().now;
  return now() - start;
}
Object.defineProperties(performance, {
  now: { value: msSinceOrigin },
  timeOrigin: { get: () => originOfJob().date },
});
