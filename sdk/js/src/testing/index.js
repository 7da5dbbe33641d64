// A host for tests that run natively. The API and its documentation are in types/testing.d.ts.
/** @import { Job as JobApi } from "../../types/index.js" */
/** @import { Imports, WitFailure, WitJob } from "../../types/runtime.js" */
/** @import { TestOptions, TestRun } from "../../types/testing.js" */
/** @import { Declaration } from "../settings.js" */
/** @import { NewJob } from "../checks.js" */
import { thrown } from "../checks.js";
import { Handler, toFailure, toResult } from "../handler.js";
import { Job } from "../job.js";
import { unendedTransaction } from "../sql.js";
import { asBytes, checkKeys, readAny, readUnlessEmpty, toBytes, toMs, wrong } from "../values.js";
import { withFetch } from "./fetch.js";
import { fakeJobs, fakeState, toEnqueued } from "./rules.js";
import { fakeSql } from "./sql.js";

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
const OPTIONS = [...JOB_OPTIONS, "traceparent", "state", "secrets", "cancelledAfter", "http", "sql"];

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
    const job = jobOf(options, handler.declaration, toBytes(payload));
    const fake = new Fake(options);
    /** @type {Pick<TestRun, "outcome" | "message" | "afterMs" | "error">} */
    let ending = { outcome: "completed", message: undefined, afterMs: undefined, error: undefined };
    /** @type {unknown} */
    let result;
    running.add(fake);
    try {
      const returned = await fake.enter(job, (entered) => handler.attempt(entered, job.payload));
      const bytes = toResult(returned);
      await fake.finishRequests();
      const unended = unendedTransaction(fake.imports.sql);
      if (unended) throw unended;
      result = asBytes(returned) ?? readUnlessEmpty(bytes);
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
      enqueued: isCompleted ? fake.jobs.map(toEnqueued) : [],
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
    return new Fake(this.#options).enter(jobOf(this.#options, { kind: "test" }, new Uint8Array()), work);
  }
}

/** The host of one run. */
class Fake {
  /** @type {Pick<TestRun, "logs" | "progress" | "requests" | "statements">} */
  seen = { logs: [], progress: [], requests: [], statements: [] };
  /** @type {NewJob[]} */
  jobs = [];
  wasCancelled = false;

  /** @param {TestOptions} options */
  constructor(options) {
    const { secrets = {}, meta = {}, cancelledAfter = Infinity } = options;
    let asked = 0;
    this.http = options.http;
    this.entries = entriesOf(options);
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
      jobs: fakeJobs(this.jobs, meta),
      state: fakeState(this.entries),
      sql: fakeSql(this.seen.statements, options.sql),
    };
  }

  /** Lets code that the handler didn't await go on, as long as its requests are answered at once. */
  async finishRequests() {
    let count;
    do {
      count = this.seen.requests.length;
      await new Promise((resolve) => setImmediate(resolve));
    } while (count < this.seen.requests.length);
  }

  /** @type {<T>(job: WitJob, work: (job: Job) => T) => T} */
  enter(job, work) {
    return withFetch({ answer: this.http, requests: this.seen.requests }, () => work(new Job(job, this.imports)));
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
