// A host for tests that run natively. The API and its documentation are in types/testing.d.ts.
/** @import { Job as JobApi } from "../../types/index.js" */
/** @import { Imports, WitFailure, WitJob, WitNewJob } from "../../types/runtime.js" */
/** @import { TestOptions, TestRun } from "../../types/testing.js" */
/** @import { Declaration } from "../settings.js" */
/** @import { NewJob } from "../checks.js" */
import { expect, thrown } from "../checks.js";
import { describe, Snooze } from "../errors.js";
import { Handler, toFailure, toResult } from "../handler.js";
import { Job } from "../job.js";
import { unendedTransaction } from "../sql.js";
import { Steps } from "../steps.js";
import { asBytes, checkKeys, readAny, readUnlessEmpty, toBytes, toMs, toPayload, wrong } from "../values.js";
import { Inbox } from "./events.js";
import { withFetch } from "./fetch.js";
import { fakeJobs, fakeState, toEnqueued } from "./rules.js";
import { fakeSql } from "./sql.js";
import { Broken, demand, fakeSteps, STORED } from "./steps.js";

export { FakeClient } from "./client.js";

/** @type {Set<Fake>} */
const running = new Set();
// If a transaction waits for its own end, Node.js only reports a pending promise.
process.prependOnceListener("beforeExit", () => {
  for (const fake of running) {
    const unended = unendedTransaction(fake.imports.sql);
    if (unended) console.error(unended.message);
  }
});

const JOB_OPTIONS = ["id", "kind", "queue", "attempt", "maxAttempts", "timeout", "backoff", "dueAt", "meta"];
const OPTIONS = [...JOB_OPTIONS, "traceparent", "state", "secrets", "cancelledAfter", "http", "sql"].concat(
  "events",
  "children",
);

// A test may mock the global one.
const { setImmediate } = globalThis;

export class TestHost {
  #options;

  /** @param {TestOptions} options */
  constructor(options = {}) {
    checkKeys("options of TestHost", options, OPTIONS);
    this.#options = options;
  }

  /** @type {(handler: unknown, payload?: unknown) => Promise<TestRun<any>>} */
  async run(handler, payload) {
    if (!(handler instanceof Handler)) throw wrong("TestHost.run", "the return value of handler()", handler);
    const options = this.#options;
    const job = jobOf(options, handler.declaration, toPayload(payload));
    const fake = new Fake(options);
    /** @type {Pick<TestRun, "outcome" | "message" | "afterMs" | "error">} */
    let ending = { outcome: "completed", message: undefined, afterMs: undefined, error: undefined };
    /** @type {unknown} */
    let result;
    running.add(fake);
    try {
      do result = await fake.attempt(job, handler);
      while (result === STORED);
    } catch (error) {
      ending = { ...endingOf(toFailure(error, fake.imports)), error };
    }
    running.delete(fake);
    if (fake.wasCancelled) ending = { ...ending, outcome: "cancelled", message: undefined, afterMs: undefined };
    const isCompleted = ending.outcome === "completed";
    const entries = isCompleted ? fake.entries : entriesOf(options);
    const run = {
      ...ending,
      ...fake.seen,
      enqueued: fake.jobs.map(toEnqueued),
      state: Object.fromEntries(Array.from(entries, ([key, bytes]) => [key, readAny(bytes)])),
    };
    const get = () => {
      if (isCompleted) return result;
      const why = [ending.outcome, ending.message].filter(Boolean).join(": ");
      throw new Error(`the run has no result, because its outcome is ${why}`, { cause: ending.error });
    };
    // Not enumerable, so that a run that failed can be printed and copied.
    return /** @type {TestRun} */ (Object.defineProperty(run, "result", { get }));
  }

  /** @type {<T>(work: (job: JobApi) => T | Promise<T>) => Promise<T>} */
  async enter(work) {
    const fake = new Fake(this.#options);
    const refuse = () => demand(false, "steps need TestHost.run, and a handler that declares them");
    const steps = new Steps(fake.imports.steps, refuse, refuse);
    steps.key = this.#options.id ?? "test";
    return fake.enter(jobOf(this.#options, { kind: "test" }, new Uint8Array()), steps, work);
  }
}

/** The host of one run. */
class Fake {
  /** @type {Pick<TestRun, "logs" | "progress" | "requests" | "statements" | "steps">} */
  seen = { logs: [], progress: [], requests: [], statements: [], steps: [] };
  /** @type {NewJob[]} The committed jobs. */
  jobs = [];
  wasCancelled = false;

  /** @param {TestOptions} options */
  constructor(options) {
    const { secrets = {}, meta = {}, cancelledAfter = Infinity } = options;
    let asked = 0;
    this.options = options;
    this.entries = entriesOf(options);
    this.history = { done: this.seen.steps, errors: new Map(), inbox: new Inbox(options.events) };
    /** @type {Imports} */
    this.imports = {
      host: {
        log: (level, message) => void this.seen.logs.push({ level, message }),
        progress: (percent, message) => void this.seen.progress.push({ percent, message }),
        isCancelled: () => {
          this.wasCancelled = asked++ >= cancelledAfter;
          return this.wasCancelled;
        },
        secret(name) {
          if (Object.hasOwn(secrets, name)) return secrets[name];
          throw thrown("denied", `secret ${JSON.stringify(name)}: add it to the option secrets of TestHost`);
        },
      },
      jobs: fakeJobs([], meta),
      steps: fakeSteps(this.history, options, false),
      state: fakeState(this.entries),
      sql: fakeSql(this.seen.statements, options.sql),
    };
  }

  /** @type {(job: WitJob, handler: Handler) => Promise<unknown>} The result, or `STORED` after a new step. */
  async attempt(job, handler) {
    const isRun = handler.declaration.steps;
    const host = fakeSteps(this.history, this.options, isRun);
    /** @type {NewJob[]} */
    const jobs = [];
    const { enqueue } = fakeJobs(jobs, this.options.meta ?? {}, this.jobs.length);
    const sql = fakeSql(this.seen.statements, this.options.sql);
    /** @type {unknown[]} */
    const errors = [];
    let wake = () => {};
    /** @param {unknown} error */
    const fail = (error) => errors.push(error) && wake();
    const steps = new Steps(host, fail, () => wake());
    /** @param {string} rule The attempt fails, even if the handler catches this error. */
    const refuse = (rule) => {
      fail(new Broken(rule));
      throw errors.at(-1);
    };
    /** @param {string} effect */
    const admit = (effect) => Boolean(steps.key) || !isRun || refuse(`${effect} outside a step would repeat`);
    /** @param {WitNewJob} next */
    const enqueueFromRun = (next) => {
      const queue = next.queue ?? (next.kind === handler.alias ? handler.kind : next.kind);
      const hasOwnId = next.id === job.id && queue === job.queue;
      expect(!(hasOwnId && steps.key), "a step can't enqueue a job with its run's own id");

      const isHandOver = hasOwnId && host.handOver();
      if (!isHandOver) admit("an enqueue or a send");
      return enqueue(next);
    };

    // The handler calls this function directly, and so could catch a broken rule.
    const { changed } = host;
    host.changed = (name) => {
      try {
        return changed(name);
      } catch (error) {
        return refuse(describe(error));
      }
    };

    const { state } = this.imports;
    this.imports = {
      ...this.imports,
      state: isRun ? new Proxy(state, { get: () => refuse("a handler with steps has no state") }) : state,
      sql: { ...sql, run: (...call) => admit("a SQL statement") && sql.run(...call) },
      jobs: { enqueue: isRun ? enqueueFromRun : enqueue },
    };
    /** @type {{ result: unknown } | undefined} */
    let returned;
    /** @param {Job} entered */
    const loop = async (entered) => {
      const start = async () => {
        const value = await handler.attempt(entered, job.payload);
        returned = { result: asBytes(value) ?? readUnlessEmpty(toResult(value)) };
      };
      start().then(() => wake(), fail);
      for (;;) {
        await this.finishRequests();
        steps.check();
        if (errors.length > 0) throw errors[0];
        if (steps.waiting.length > 0) steps.advance(Boolean(returned));
        else if (returned || steps.value) break;
        else await new Promise((resolve) => (wake = () => resolve(null)));
      }
      demand(!(returned && steps.key), "the handler ended while a step was open: await each step");
      const unended = unendedTransaction(this.imports.sql);
      if (unended) throw unended;
      if (steps.value && !this.wasCancelled) host.end(steps.value);
    };
    try {
      await this.enter(job, steps, loop, admit);
    } catch (error) {
      if (error !== STORED) {
        if (!host.catching || this.wasCancelled || error instanceof Broken || error instanceof Snooze) throw error;
        const failed = { ...host.catching, error: describe(error) };
        this.history.done.push(failed);
        this.history.errors.set(failed, error);
        return STORED;
      }
    }
    if (this.wasCancelled) return;
    this.jobs.push(...jobs);
    return returned ? returned.result : STORED;
  }

  /** Lets code that the handler didn't await go on, as long as its requests are answered at once. */
  async finishRequests() {
    let count;
    do {
      count = this.seen.requests.length;
      await new Promise((resolve) => setImmediate(resolve));
    } while (count < this.seen.requests.length);
  }

  /** @type {<T>(job: WitJob, steps: Steps, work: (job: Job) => T, admit?: (effect: string) => void) => T} */
  enter(job, steps, work, admit = () => {}) {
    const network = { answer: this.options.http, requests: this.seen.requests, admit };
    return withFetch(network, () => work(new Job(job, this.imports, steps)));
  }
}

/** @type {(options: TestOptions, declared: Declaration, payload: Uint8Array) => WitJob} */
function jobOf(options, declared, payload) {
  const { id = "test", kind = declared.kind, queue = kind, attempt = 1, meta = {}, traceparent, backoff } = options;
  const { maxAttempts = declared.max_attempts ?? 5, timeout = declared.timeout_ms ?? "30s" } = options;
  const now = Date.now();
  const dueAt = BigInt(options.dueAt?.getTime() ?? now);
  const deadline = BigInt(now + toMs(timeout, "timeout"));
  /** @type {[string, string][]} */
  const facts = [["backoff_ms", String(toMs(backoff ?? "15s", "backoff"))]];
  if (traceparent !== undefined) facts.push(["traceparent", traceparent]);
  const times = { enqueuedAt: dueAt, dueAt, deadline };
  return { id, kind, queue, attempt, maxAttempts, ...times, meta: Object.entries(meta), facts, payload };
}

/** @type {(options: TestOptions) => Map<string, Uint8Array>} */
function entriesOf({ state = {} }) {
  const entries = Object.entries(state).filter(([, value]) => value !== undefined);
  return new Map(entries.map(([key, value]) => [key, new Uint8Array(toBytes(value))]));
}

/** @type {(failure: WitFailure) => Pick<TestRun, "outcome" | "message" | "afterMs">} */
function endingOf({ tag: outcome, val }) {
  if (typeof val === "string") return { outcome, message: val, afterMs: undefined };
  if (typeof val === "bigint") return { outcome, message: undefined, afterMs: Number(val) };
  return { outcome, message: val.message, afterMs: val.afterMs === undefined ? undefined : Number(val.afterMs) };
}
