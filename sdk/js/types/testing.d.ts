import type { AnyKinds, Client, Id, Outbox, SyncOutbox, Target } from "./client.js";
import type { Duration, Handler, Job, Level, Priority, Row } from "./index.js";

/**
 * Runs handlers natively, in place of a runner. It refuses what a runner refuses under any manifest.
 * It has no manifest, timeouts, memory limits or retries. Runs are independent, even if they overlap.
 */
export class TestHost {
  constructor(options?: TestOptions);
  /** Runs one attempt, or all steps. The payload is written as JSON, or passed as it is if it is a `Uint8Array`. */
  run<Result>(handler: Handler<unknown, Result>, payload?: unknown): Promise<TestRun<Result>>;
  /** Calls `work` with a job, to test a function that is not a handler. */
  enter<T>(work: (job: Job) => T | Promise<T>): Promise<T>;
}

export interface TestOptions {
  /** Default: `"test"`. */
  id?: string;
  /** Default: the handler's kind. */
  kind?: string;
  /** Default: the kind. */
  queue?: string;
  /** Default: 1. */
  attempt?: number;
  /** Default: the handler's setting, or 5. */
  maxAttempts?: number;
  /** Sets `job.deadline`. Default: the handler's setting, or 30 s. */
  timeout?: Duration;
  /** The backoff after this attempt, for `job.retryDelay`. Default: 15 s. */
  backoff?: Duration;
  /** Also sets `job.enqueuedAt`. Default: now. */
  dueAt?: Date;
  meta?: Record<string, string>;
  traceparent?: string;
  /** The entries before each run: JSON values, or `Uint8Array`s. */
  state?: Record<string, unknown>;
  /** All other secrets are denied. */
  secrets?: Record<string, string>;
  /** `job.isCancelled()` returns `false` this many times, and then `true`. */
  cancelledAfter?: number;
  /** Answers `fetch`. To fail a request, throw. Without this option, all requests are denied. */
  http?: (request: Request) => Response | Promise<Response>;
  /** Answers statements. To fail one, throw a `SqlError`. Without this option, all statements are denied. */
  sql?: (statement: SentStatement) => SqlAnswer;
  /**
   * A list of events in order, or one payload for each name. Each is read once, and a wait without one times out at once.
   * Events after a `null` in the list arrive after a timeout. A function as payload gets the number of earlier timeouts.
   */
  events?:
    | readonly (TestEvent | null)[]
    | Record<string, ((timeouts: number) => unknown) | NonNullable<unknown> | null | undefined>;
  /** Returns the result of a call's child, without a promise. To fail the child, throw. */
  children?: (child: EnqueuedJob) => unknown;
}

export interface TestEvent {
  name: string;
  payload?: unknown;
}

export type TestStep = {
  kind: "step" | "sleep" | "wait" | "call";
  name: string;
  /** The name of the event that ended a wait for several. */
  event?: string;
  value?: unknown;
  error?: string;
  waitMs?: number;
};

export interface SentStatement {
  database: string;
  /** With `$1`, `$2` and so on for the values of a tagged template. */
  text: string;
  /** As the database gets them: a `Date` is a string, and so are the elements of an array. */
  parameters: unknown[];
}

/** The rows, or the number of matched rows, or both. The values of rows are converted like parameters. */
export type SqlAnswer = Row[] | unknown[][] | number | { rows?: Row[]; changed?: number; lastId?: number | bigint };

export type Outcome = "completed" | "retry" | "permanent" | "snooze" | "decode" | "cancelled";

export interface TestRun<Result = unknown> {
  outcome: Outcome;
  /** The result, read as JSON unless the handler returned bytes. Reading it throws if the run did not complete. */
  readonly result: Result;
  /** The message of a failure, as in the job's record. */
  message: string | undefined;
  /** The delay of a snooze, or of a retry that has one. */
  afterMs: number | undefined;
  /** The value that the handler threw. */
  error: unknown;
  /** The lines of `job.log`. */
  logs: { level: Level; message: string }[];
  progress: { percent: number; message: string }[];
  steps: TestStep[];
  /** The jobs of a completed run, or of its stored steps. */
  enqueued: EnqueuedJob[];
  /** All entries: as before the run, unless it completed. An entry that is not JSON is a `Uint8Array`. */
  state: Record<string, unknown>;
  /** All requests, even if the run did not complete. */
  requests: Request[];
  /** All statements, even if the run did not complete. */
  statements: SentStatement[];
}

/** Options that the handler didn't set are absent. */
export interface EnqueuedJob {
  id: string;
  kind: string;
  queue: string;
  /** Read as JSON. A payload that is not JSON is a `Uint8Array`, and an empty one is `undefined`. */
  payload: unknown;
  priority: Priority;
  delayMs?: number;
  at?: Date;
  maxAttempts?: number;
  timeoutMs?: number;
  /** With the keys and batches, such as `"hourhand.ordering_key"`. */
  meta: Record<string, string>;
}

/**
 * Takes the place of a `Client`, and of an `Outbox`, in the tests of an application. It checks jobs as they do, and
 * follows `onConflict`. It has no clock and no transactions: a job waits until the test ends it, and `result` throws
 * `ResultTimeout` at once for a job that waits.
 */
export class FakeClient<Kinds = AnyKinds> extends Client<Kinds> {
  constructor(options?: FakeClientOptions);
  /** All jobs as they are now, in the order of their enqueue. */
  readonly jobs: FakeJob[];
  /** Its calls apply to `jobs` at once. The client's `cancel` and `reschedule` throw for its waiting jobs. */
  readonly outbox: Outbox<Kinds>;
  readonly syncOutbox: SyncOutbox<Kinds>;
  /** Ends a waiting job with this result. */
  complete(id: Id, result?: unknown, options?: Target): void;
  /** Fails a waiting job permanently. */
  fail(id: Id, message: string, options?: Target): void;
}

export interface FakeClientOptions {
  /** Gives the result of a waiting job when `result` asks for it. An error makes the job dead, unless it is a failed assertion. */
  answer?: (job: FakeJob) => unknown;
}

export interface FakeJob extends EnqueuedJob {
  state: "waiting" | "completed" | "dead" | "cancelled";
}
