// The steps of one attempt. The host's call for a new step never returns, so it would hide a `Promise.all` or a
// forgotten `await`. So a step only waits here, and the event loop takes it to the host when no other code can run.
/** @import { CallOptions, Duration, Handler } from "../types/index.js" */
/** @import { Imports } from "../types/runtime.js" */
import { toNewJob } from "./enqueue.js";
import { describe, Permanent, StepFailed } from "./errors.js";
import { toResult } from "./handler.js";
import { asBytes, checkKeys, fromJson, toMs, toText, wrong } from "./values.js";

const RULE = "a run takes one step at a time. Await each step, without Promise.all, Promise.race or forEach";

/** @extends {Promise<any>} `await` calls the `then` of a subclass. */
class Watched extends Promise {
  isAwaited = false;
  /** @type {Promise<any>["then"]} */
  // biome-ignore lint/suspicious/noThenProperty: it is a promise
  then(resolve, reject) {
    this.isAwaited = true;
    return super.then(resolve, reject);
  }
}

export class Steps {
  /** @type {{ title: string, promise: Watched, take: () => void }[]} */
  waiting = [];
  /** @type {string | undefined} The key of the open step. */
  key;
  /** @type {string | undefined} The JSON that the open step has returned. */
  value;

  /** @param {Imports["steps"]} host @param {(thrown: unknown) => void} fail Gets the error of a step's body. */
  constructor(host, fail, wakeLoop = () => {}) {
    this.host = host;
    this.fail = fail;
    this.wakeLoop = wakeLoop;
  }

  /** @type {(name: string, body: () => unknown, options?: { catch?: boolean }) => Promise<any>} */
  step = (name, body, options = {}) => {
    if (typeof body !== "function") throw wrong("the second argument of step", "a function", body);
    checkKeys("options of step", options, ["catch"]);
    return this.#add("step", name, (name) => {
      const { tag, val } = this.host.begin(name, Boolean(options.catch));
      if (tag === "value") return fromJson(val);
      if (tag === "failed") {
        const [reason, refused] = this.host.caught();
        return Promise.reject(new StepFailed(val, { step: name, reason, refused }));
      }

      this.key = val;
      // It never settles, so no `catch` or `finally` around the step runs in this attempt.
      return new Promise(() => this.#run(body, options.catch).then(this.wakeLoop, this.fail));
    });
  };

  /** @type {(name: string, duration: Duration) => Promise<void>} */
  sleep = (name, duration) => {
    const ms = BigInt(toMs(duration, "the duration of sleep"));
    return this.#add("sleep", name, (name) => this.host.sleep(name, ms));
  };

  /** @type {(name: string | readonly string[], options: { timeout: Duration }) => Promise<any>} */
  waitFor = (name, options) => {
    checkKeys("options of waitFor", options, ["timeout"]);
    const ms = BigInt(toMs(options.timeout, "the timeout of waitFor"));
    if (Array.isArray(name)) return this.#waitForAny(name, ms);
    return this.#add("wait for", name, (name) => fromJson(this.host.wait(name, ms) ?? "null"));
  };

  /** @type {(name: string) => boolean} */
  changed = (name) => this.host.changed(toText(name, "the name of a change"));

  /** @type {(name: string, kind: string | Handler, payloads: readonly unknown[], options: CallOptions) => Promise<any>} */
  call = (name, kind, payloads, options) => {
    if (!Array.isArray(payloads)) throw wrong("call", "an array with the payload of each child", payloads);
    checkKeys("options of call", options, ["timeout", "queue", "priority", "maxAttempts", "limitKey"]);
    const { timeout, ...settings } = options;
    const ms = BigInt(toMs(timeout, "the timeout of call"));
    const children = Array.from(payloads, (payload) => toNewJob(kind, payload, settings));
    return this.#add("call", name, (name) => fromJson(this.host.call(name, children, ms)));
  };

  /** Ends the attempt if a waiting step breaks the rule. This comes before any other failure, which it may have caused. */
  check() {
    const [first, second] = this.waiting;
    // The host refuses a step inside a step.
    if (first && this.key !== undefined) first.take();
    if (second) this.#refuse(`runs together with ${second.title}`);
    if (first && !first.promise.isAwaited) this.#refuse("is not awaited");
  }

  /** Takes the waiting step to the host. @param {boolean} hasReturned */
  advance(hasReturned, hasTimer = false) {
    if (hasReturned || hasTimer) this.#refuse(hasReturned ? "is not awaited" : "runs together with a timer");
    this.waiting.pop()?.take();
  }

  /** @param {string} fault */
  #refuse(fault) {
    this.host.fail({ tag: "permanent", val: `${this.waiting[0].title} ${fault}: ${RULE}` });
  }

  /** @type {(given: unknown[], timeoutMs: bigint) => Promise<any>} */
  #waitForAny(given, timeoutMs) {
    const names = Array.from(given, (name) => toText(name, "the name of an event"));

    // The host refuses an empty list.
    return this.#add("wait for", names[0] ?? "", () => {
      const event = this.host.waitAny(names, timeoutMs);
      if (!event) return null;

      const [name, json] = event;
      return { name, payload: fromJson(json) };
    });
  }

  /** @type {(word: string, given: unknown, ask: (name: string) => unknown) => Promise<any>} */
  #add(word, given, ask) {
    const name = toText(given, "the name of a step");
    let take = () => {};
    const promise = new Watched((resolve) => (take = () => resolve(ask(name))));
    this.waiting.push({ title: `${word} "${name}"`, promise, take });
    this.wakeLoop();
    return promise;
  }

  /** @param {() => unknown} body @param {boolean | undefined} catches */
  async #run(body, catches) {
    const value = (await body()) ?? null;
    try {
      const json = new TextDecoder().decode(toResult(storable("", value)));
      if (json.includes("{")) checkContents(value);
      this.value = json;
    } catch (error) {
      if (!catches) throw error;
      // The work has succeeded, so no undo may run. The host refuses text that is not JSON, and no step catches that.
      this.value = `cannot store it: ${describe(error)}`;
      console.error(describe(error));
    }
  }
}

/** @type {(key: string) => string} */
const placeOf = (key) => `${key && `"${key}" in `}the value of a step`;

/** @type {(key: string, value: unknown) => unknown} */
function storable(key, value) {
  const lost = describeLostData(value);
  if (lost) throw new Permanent(`${placeOf(key)}: expected JSON, got ${lost}`);
  return value;
}

/** @type {(value: unknown) => string | undefined} The type and the remedy, for data that JSON can't hold. */
function describeLostData(value) {
  if (typeof value !== "object") return undefined;
  if (value instanceof Response) return "a Response: return its body";
  if (value instanceof Blob) return "a Blob: return its text or Base64";
  if (value instanceof URLSearchParams) return "a URLSearchParams: return its string";
  if (asBytes(value)) return "bytes: return Base64";
  return undefined;
}

/**
 * Throws for lost data at any depth.
 * @param {unknown} value
 */
function checkContents(value) {
  JSON.stringify(value, (key, inner) => {
    if (typeof inner === "bigint") return 0;
    storable(key, inner);
    if (hasHiddenFields(inner)) {
      const what = `an instance of ${inner.constructor?.name}, whose private fields or message would be lost`;
      throw new Permanent(`${placeOf(key)}: expected JSON, got ${what}: return plain data, or add toJSON`);
    }
    return inner;
  });
}

/**
 * Whether it is an error, an instance that has no public field, or one whose class has private fields.
 * @type {(value: unknown) => boolean}
 */
function hasHiddenFields(value) {
  if (typeof value !== "object" || value === null || Array.isArray(value)) return false;
  if (Object.prototype.toString.call(value) === "[object Error]") return true;

  let prototype = Object.getPrototypeOf(value);
  // The last one is `Object.prototype`, of any realm.
  for (; prototype && Object.getPrototypeOf(prototype); prototype = Object.getPrototypeOf(prototype)) {
    const hasPrivateFields = /this\.#[\w$]+(?![\w$(])/.test(String(prototype.constructor));
    if (hasPrivateFields || Object.keys(value).length === 0) return true;
  }
  return false;
}
