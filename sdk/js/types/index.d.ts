/** Milliseconds, or a string with the units `ms`, `s`, `m`, `h` and `d`, such as `"1m30s"`. */
export type Duration = number | string;

/** A `Uint8Array` that `fetch` and `crypto` take, in every version of TypeScript. */
export type Bytes = ReturnType<Uint8Array["slice"]>;

/**
 * Defines the handler of the jobs of `kind`. A module can have any number of handlers.
 *
 * `run` gets the payload, read as JSON. An empty payload is `null`, and an integer from 2^53 on is a `BigInt`.
 * Its return value is the job's result: a `Uint8Array` as it is, `undefined` as no result, anything else as JSON.
 */
export function handler<Payload = unknown, Result = unknown>(
  kind: string,
  run: Run<Payload, Result>,
): Handler<Payload, Result>;
export function handler<Payload = unknown, Result = unknown, P extends Parser | undefined = Parser | undefined>(
  kind: string,
  settings: Settings<P>,
  run: Run<undefined extends P ? Payload : Parsed<P>, Result>,
): Handler<undefined extends P ? Payload : Unparsed<P>, Result>;

export type Parser = "bytes" | Schema | ((json: unknown) => unknown);
/** The payload as the handler gets it. */
export type Parsed<P> =
  P extends Schema<unknown, infer Output>
    ? Output
    : P extends (json: unknown) => infer Output
      ? Awaited<Output>
      : Bytes;
/** The payload as it is enqueued. */
export type Unparsed<P> = P extends Schema<infer Input, unknown> ? Input : P extends "bytes" ? Uint8Array : unknown;

export type Run<Payload, Result> = (payload: Payload, job: Job) => Result | Promise<Result>;

/** Pass it to `job.enqueue` or to `TestHost.run`. */
export interface Handler<Payload = unknown, Result = unknown> {
  readonly kind: string;
  readonly alias?: string | undefined;
  /** Exists only for the type checker. */
  readonly "~types"?: { payload: Payload; result: Result };
}

/** The part of https://standardschema.dev that a handler uses. */
export interface Schema<Input = unknown, Output = Input> {
  readonly "~standard": {
    readonly validate: (value: unknown) => Validated<Output> | Promise<Validated<Output>>;
    readonly types?: { readonly input: Input; readonly output: Output } | undefined;
  };
}
export type Validated<Output> =
  { readonly value: Output; readonly issues?: undefined } | { readonly issues: readonly SchemaIssue[] };
export interface SchemaIssue {
  readonly message: string;
  readonly path?: readonly (PropertyKey | { readonly key: PropertyKey })[] | undefined;
}

/** They apply unless the job or the manifest sets another value. Invalid settings fail the build. */
export interface Settings<P extends Parser | undefined = Parser | undefined> {
  /**
   * A Standard Schema (zod, valibot and others), or a function that converts the JSON or throws. A payload that doesn't
   * fit fails the job permanently. With `"bytes"`, the handler gets the bytes. By default, nothing checks the JSON.
   */
  payload?: P;
  /** The old name of a renamed kind. Its jobs keep that name in the store, including new ones. */
  alias?: string;
  /** For one attempt: 1 ms to 24 h. Default: 30 s. */
  timeout?: Duration;
  /** 1 to 1000. Default: 5. */
  maxAttempts?: number;
  /** `"exp(15s, 1h)"` (the default), `"exp(15s, 1h, 10%)"`, `"fixed(30s)"` or `"none"`. */
  backoff?: string;
  /** The most access that it wants to its databases. It never gets more than its manifest grants. */
  sql?: "read" | "autocommit" | "write";
  /** Keeps results over 4 KiB. */
  keepResults?: boolean;
  /** Allows `job.step`, `sleep`, `waitFor` and `call`. The handler starts from the top after each of them. */
  steps?: boolean;
  /** For one job, such as `"64MiB"`. Default: 128 MiB. */
  memory?: string;
  /** The targets of `fetch`, such as `"https://api.example.com"`. It narrows what the manifest grants. */
  http?: readonly string[];
  /** The variables that the handler reads from `process.env`. It narrows what the manifest grants. */
  env?: readonly string[];
  /** The secrets that the handler reads. It narrows what the manifest grants. */
  secrets?: readonly string[];
  /** The kinds that the handler enqueues, such as `"mail_*"`. It narrows what the manifest grants. */
  enqueue?: readonly string[];
  /** Whether the handler uses state. It narrows what the manifest grants. */
  state?: boolean;
  /** A schedule that enqueues jobs of this kind, such as `"30 2 * * *"`. */
  cron?: string;
  /** The time zone of `cron`, such as `"Europe/Berlin"`. Default: UTC. */
  tz?: string;
}

/** The running job. Only steps return a promise: await each before the next. */
export interface Job {
  /** A later job can have the same id. */
  readonly id: string;
  /** The same in each attempt, and different for two jobs with the same id. In tests and trials, it is the id. */
  readonly idempotencyKey: string;
  readonly kind: string;
  readonly queue: string;
  /** Counts from 1. */
  readonly attempt: number;
  readonly maxAttempts: number;
  readonly isLastAttempt: boolean;
  readonly enqueuedAt: Date;
  readonly dueAt: Date;
  /** The earliest time at which this attempt times out. A job that has waited for a core can run on after it. */
  readonly deadline: Date;
  /** The time that a schedule's job stands for, in the schedule's time zone: `"2026-12-25T02:00:00+01:00"`. */
  readonly scheduledFor: string | undefined;
  /** The metadata. If a key occurs more than once, this has its last value. */
  readonly meta: Readonly<Record<string, string | undefined>>;
  /** All metadata, in order. */
  readonly metaAll: readonly (readonly [key: string, value: string])[];
  /** Further values from the runner, by name. */
  readonly facts: Readonly<Record<string, string | undefined>>;
  /** The W3C trace context that the job was enqueued with. */
  readonly traceparent: string | undefined;
  /** The bytes that were enqueued. */
  readonly payload: Bytes;
  readonly log: Log;
  readonly state: State;
  /** The milliseconds until the deadline, or 0. The attempt may have more time. */
  remainingMs(): number;
  /**
   * The milliseconds for `Retry` when a server has asked for a delay: at least the job's backoff, and at most two
   * hours more. `asked` is milliseconds, or the text of a `Retry-After` header.
   */
  retryDelay(asked?: number | string | null): number;
  /** Reports 0 to 100 percent, which `hourhand job show` prints. */
  progress(percent: number, message?: string): void;
  /** A handler that calls this regularly has one second to clean up after a cancellation. */
  isCancelled(): boolean;
  /** @throws {Refused} if the manifest doesn't grant the secret */
  secret(name: string): string;
  /**
   * Enqueues a job together with this job's completion, and returns its id. The payload is written like a result.
   * With a handler in place of its kind, the type checker compares the payload.
   * Outside its steps, a workflow can only hand over: it enqueues one job with its own id and queue, and returns.
   * @throws {Refused}
   */
  enqueue<Payload = unknown>(
    kind: string | Handler<Payload>,
    ...rest: undefined extends Payload
      ? [payload?: NoInfer<Payload>, options?: EnqueueOptions]
      : [payload: NoInfer<Payload>, options?: EnqueueOptions]
  ): string;
  /** The database that has this name in the runner's settings. */
  sql(database: string): Database;
  /** Sends an event to the workflow with this kind and id. It is committed like a job of `enqueue`. */
  send(kind: string | Handler, id: string, event: string, payload?: unknown, options?: EventOptions): void;
  /** Runs `body` as an attempt of its own, and stores its value. With `catch`, a last failure throws `StepFailed`. */
  step<T>(name: string, body: () => T, options?: { catch?: boolean }): Promise<Stored<Awaited<T>>>;
  /** Only inside a step. The same in each of its attempts, so it is a good idempotency key. */
  readonly stepKey: string;
  sleep(name: string, duration: Duration): Promise<void>;
  /** The event's payload, `true` if it has none, or `null` after the timeout. Nothing checks that it is a `T`. */
  waitFor<T = unknown>(event: string, options: { timeout: Duration }): Promise<Stored<T> | null>;
  /** The oldest unread event with one of 1 to 20 names, or `null` after the timeout. The first name is the step's. */
  waitFor<Payloads = Record<string, unknown>, Name extends keyof Payloads & string = keyof Payloads & string>(
    events: readonly Name[],
    options: { timeout: Duration },
  ): Promise<NoInfer<ReceivedEvent<Payloads, Name>> | null>;
  /** Marks a change of the code, outside a step. `false` if the workflow passed this point before the change. */
  changed(name: string): boolean;
  /** Runs a child job for each payload, and returns their answers in the same order. */
  call<Result = unknown, Payload = unknown>(
    name: string,
    kind: string | Handler<Payload, Result>,
    payloads: readonly NoInfer<Payload>[],
    options: CallOptions,
  ): Promise<({ result: Stored<Result>; error?: undefined } | { result?: undefined; error: string })[]>;
}

/** `Payloads` has the type of each name's payload. An event without a payload has `true`. */
export type ReceivedEvent<Payloads, Name extends keyof Payloads = keyof Payloads> = Name extends unknown
  ? { name: Name; payload: Stored<Payloads[Name]> }
  : never;

export interface EventOptions {
  /** The workflow's queue. Default: the kind. */
  queue?: string | undefined;
  /**
   * At most 100 bytes. A workflow reads each event with an id once, in order, and the same name and id again is a
   * `"repeat"`. Without ids, an event with the same name and payload is a repeat.
   */
  eventId?: string | number | bigint | undefined;
}

/** The timeout is that of the whole call. The other options apply to each child. */
export type CallOptions = { timeout: Duration } & Pick<
  EnqueueOptions,
  "queue" | "priority" | "maxAttempts" | "limitKey"
>;

/** A value after its way through JSON. */
// biome-ignore format: a table
export type Stored<T, Absent = null> =
  unknown extends T ? T
  : T extends { toJSON(): infer Written } ? Stored<Written, Absent>
  : T extends string | number | boolean | null ? T
  : T extends bigint ? number | bigint
  : T extends ReadonlyMap<unknown, unknown> | ReadonlySet<unknown> | Uint8Array ? never
  : T extends (...values: never) => unknown ? Absent
  : T extends readonly (infer Item)[] ? Item[] extends T ? Stored<Item>[] : { [K in keyof T]: Stored<T[K]> }
  : T extends object ? { [K in keyof T]: Stored<T[K], undefined> }
  : Absent;

export type Level = "error" | "warn" | "info" | "debug" | "trace";
/** Each call writes one line to the job's log. Objects are written as JSON. */
export type Log = Readonly<Record<Level, (...parts: unknown[]) => void>>;

export type Priority = "high" | "normal" | "low";

export interface EnqueueOptions {
  /** Counts from the completion of the running job. */
  delay?: Duration | undefined;
  /** In place of `delay`: a `Date`, or milliseconds since 1970. */
  at?: Date | number | undefined;
  /** No attempt starts after this time. A duration counts from the same moment as `delay`. */
  deadline?: Date | Duration | undefined;
  /** Unique within the queue. */
  id?: string | undefined;
  /** What to do if another job has the id. By default, only a repeat of that job is dropped. */
  onConflict?: "keep" | "reject" | "replace" | "reschedule" | undefined;
  /** How long no other job may have the id: `"started"`, `"ended"`, or a duration. */
  idUntil?: Duration | undefined;
  /** Default: the kind. */
  queue?: string | undefined;
  priority?: Priority | undefined;
  maxAttempts?: number | undefined;
  timeout?: Duration | undefined;
  meta?: Readonly<Record<string, string | undefined>> | Iterable<readonly [string, string]> | undefined;
  /** Jobs of a queue with the same ordering key run one at a time, in order. */
  orderingKey?: string | undefined;
  /** Jobs with the same limit key share the limits that their manifest sets for each key. */
  limitKey?: string | undefined;
  /** Adds the job to this batch. */
  batch?: string | undefined;
  /** The job starts when all jobs of this batch have ended. It has no payload, and gets the batch's numbers. */
  afterBatch?: string | undefined;
}

/** Entries that last from job to job. Changes are committed with the job's completion. Calls can throw `Refused`. */
export interface State {
  /** The entries of one customer or other thing: their keys begin with `scope/`. */
  of(scope: string | number | bigint): State;
  /** The entry, read as JSON. Nothing checks that it is a `T`. */
  get<T = unknown>(key: string): T | undefined;
  /** Writes the entry as JSON. */
  set(key: string, value: unknown): void;
  getBytes(key: string): Bytes | undefined;
  setBytes(key: string, bytes: Uint8Array): void;
  delete(key: string): void;
  /** Adds to a whole number, 1 by default, and returns the sum. Increments don't conflict with each other. */
  increment(key: string, by?: number): number;
  /** Use this form if the sum can reach 2^53, because it is a `BigInt` from there on. */
  increment(key: string, by: bigint): bigint;
}

export type Row = Record<string, unknown>;
/** A tagged template, or a string with `$1`, `$2` and so on. */
export type Statement = TemplateStringsArray | string;

/** Values never become part of a statement's text. Calls can throw `SqlError`. Nothing checks that a row is a `T`. */
export interface Database {
  /** Returns the number of rows that the statement matched. */
  execute(statement: Statement, ...parameters: unknown[]): number;
  query<T = Row>(statement: Statement, ...parameters: unknown[]): T[];
  /** Throws unless there is exactly one row. */
  one<T = Row>(statement: Statement, ...parameters: unknown[]): T;
  /** Throws if there is more than one row. */
  optional<T = Row>(statement: Statement, ...parameters: unknown[]): T | null;
  /** Returns each row as an array, so columns can share a name. */
  arrays<T = unknown[]>(statement: Statement, ...parameters: unknown[]): T[];
  run<T = Row>(statement: Statement, ...parameters: unknown[]): Answer<T>;
}

export interface Answer<T = Row> {
  columns: [name: string, type: string][];
  rows: T[];
  changed: number;
  /** The id that MySQL or SQLite generated for an inserted row. */
  lastId: number | bigint | null;
}

/** A parameter that is sent as JSON, even if it is an array, a string or null. */
export class Json {
  constructor(value: unknown);
  readonly value: unknown;
}

/** Retries the job: after the given duration, or else after its backoff. Other errors are retries too. */
export class Retry extends Error {
  constructor(message: string, options?: { after?: Duration | undefined; cause?: unknown });
  readonly afterMs: number | undefined;
}

/** Fails the job permanently: it becomes a dead letter without further attempts. */
export class Permanent extends Error {
  constructor(message: string, options?: { cause?: unknown });
}

/** A step with `catch: true` has failed for good. The message is that of its last attempt. */
export class StepFailed extends Permanent {
  constructor(message: string, options?: StepFailedOptions);
  /** The step's name. */
  readonly step: string;
  /** Such as `"permanent"`, `"error"`, `"timeout"` or `"memory"`. */
  readonly reason: string;
  /** Whether the step threw `Permanent` in its only attempt. If not, its requests may have had their effect. */
  readonly refused: boolean;
}

export interface StepFailedOptions {
  step?: string;
  reason?: string;
  refused?: boolean;
  cause?: unknown;
}

/** Runs the job again after this duration, at least 1 s. This doesn't count as an attempt. */
export class Snooze extends Error {
  constructor(duration: Duration);
  readonly afterMs: number;
}

/** Fails the job permanently, because its payload is not what the handler takes. */
export class Decode extends Error {
  constructor(message: string, options?: { cause?: unknown });
}

/** Not granted by the manifest, over a limit, a wrong argument, or the store can't be reached now. */
export type Refusal = "denied" | "limit" | "invalid" | "unavailable";

/** Hourhand refused a call. */
export class Refused extends Error {
  constructor(reason: Refusal, message: string);
  readonly reason: Refusal;
}

export interface SqlErrorDetails {
  sqlstate?: string | undefined;
  code?: number | undefined;
  constraint?: string | undefined;
  refusal?: Refusal | undefined;
}

/** The server rejected a statement, or Hourhand refused it. */
export class SqlError extends Error {
  constructor(message: string, details?: SqlErrorDetails);
  readonly sqlstate: string | undefined;
  /** The number of the error in MySQL or SQLite. */
  readonly code: number | undefined;
  readonly constraint: string | undefined;
  /** Set if Hourhand refused the statement. */
  readonly refusal: Refusal | undefined;
}
