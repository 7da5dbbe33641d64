import type { Duration, EnqueueOptions, EventOptions, Handler } from "./index.js";

export { Refused } from "./index.js";

/** The payload of each kind. Give `Client` and `Outbox` a type of your own, such as `{ order_close: { id: number } }`. */
export type AnyKinds = Record<string, unknown>;

/**
 * Calls the HTTP API of a runner, and repeats a request while that is safe. A wrong argument is a `TypeError`, or
 * `Refused` if it breaks a limit: then nothing is sent. A request that fails is a `RequestError`.
 */
export class Client<Kinds = AnyKinds> {
  constructor(options?: ClientOptions);
  /**
   * The payload is written as JSON, or passed as it is if it is a `Uint8Array`. With a handler in place of its kind,
   * the type checker compares the payload. A conflict is a `RequestError` with the status 409.
   */
  enqueue<K extends Kind<Kinds>>(kind: K, ...rest: Rest<Kinds, K, JobOptions & Abortable>): Promise<Enqueued>;
  /** Checks all jobs, and then sends them in as many requests as they need. A conflict is the `result` of its job. */
  enqueueMany(jobs: Iterable<NewJob<Kinds>>, options?: Abortable): Promise<Enqueued[]>;
  /**
   * Sends an event to the workflow with this kind and id, and returns the event's job. With `wait`, it returns the
   * result of that job instead, for which the token needs the `result` role.
   */
  send(kind: Kind<Kinds>, id: Id, event: string, payload: unknown, options: Waiting): Promise<Delivery>;
  send(
    kind: Kind<Kinds>,
    id: Id,
    event: string,
    payload?: unknown,
    options?: EventOptions & Abortable,
  ): Promise<Enqueued>;
  cancel(id: Id, options?: Target & Abortable): Promise<Cancelled>;
  /** Like `cancel`, and also returns whether an attempt had started. */
  cancelWithDetails(id: Id, options?: Target & Abortable): Promise<CancelDetails>;
  /** Changes the due time of a waiting job. A time after the job's deadline is an error. */
  reschedule(id: Id, options: Target & DueOptions & Abortable): Promise<Rescheduled>;
  /**
   * Waits until the job has ended, even if its outbox row is not sent yet. Returns its result, read as JSON. A result
   * that is not JSON is a `Uint8Array`, and an empty one is `undefined`. Nothing checks that it is a `Result`.
   * @throws {JobFailed | ResultTimeout}
   */
  result<Result = unknown>(id: Id, options?: ResultOptions): Promise<Result>;
}

export interface ClientOptions {
  /** It can have a path. Default: `HOURHAND_URL`, or else `http://127.0.0.1:7676`. */
  url?: string | URL | undefined;
  /** Default: `HOURHAND_TOKEN`. */
  token?: string | undefined;
  /** The time for one request with all its repeats. Default: 20 s. */
  timeout?: Duration | undefined;
  /** In place of the global one, such as for a Unix socket. It must obey `signal` and `redirect`. */
  fetch?: ((url: string, init: RequestInit) => Promise<Response>) | undefined;
}

/** Each call is one `INSERT` into `hourhand_outbox`, and never a commit. Errors of the driver pass unchanged. */
export interface Outbox<Kinds = AnyKinds, IsSync = false> {
  /** Returns the job's id. */
  enqueue<K extends Kind<Kinds>>(kind: K, ...rest: Rest<Kinds, K, JobOptions>): Written<string, IsSync>;
  /** At most 10,000 jobs. Returns their ids. */
  enqueueMany(jobs: Iterable<NewJob<Kinds>>): Written<string[], IsSync>;
  send(kind: Kind<Kinds>, id: Id, event: string, payload?: unknown, options?: EventOptions): Written<void, IsSync>;
  cancel(id: Id, options?: RowTarget): Written<void, IsSync>;
  reschedule(id: Id, options: RowTarget & DueOptions): Written<void, IsSync>;
}
/** On a synchronous connection, calls return and throw without a promise. */
export type SyncOutbox<Kinds = AnyKinds> = Outbox<Kinds, true>;
type Written<T, IsSync> = IsSync extends true ? T : Promise<T>;

/**
 * Takes the connection of your transaction. A pool is a `TypeError`. For any other library, give a function that
 * runs a tagged template and returns its result: `(...query) => tx.$executeRaw(...query)`.
 */
export const Outbox: {
  new <Kinds = AnyKinds>(connection: Connection | RunQuery<PromiseLike<unknown>>): Outbox<Kinds>;
  new <Kinds = AnyKinds>(connection: SqliteConnection | RunQuery<object | number>): SyncOutbox<Kinds>;
};
export type RunQuery<Result> = (strings: TemplateStringsArray, ...values: string[]) => Result;
/** A client of pg, a connection of mysql2, or a transaction of Knex. The `sql` of postgres.js is a `RunQuery`. */
export type Connection =
  | { query: unknown; escapeLiteral: unknown }
  | { execute: unknown; beginTransaction: unknown }
  | { raw: unknown; queryBuilder: unknown };
/** A database of better-sqlite3 or node:sqlite. */
export type SqliteConnection = { prepare: unknown; exec: unknown };

export interface JobOptions extends Omit<EnqueueOptions, "id"> {
  /** Counts from the enqueue, or from the insert into the outbox table. */
  delay?: Duration | undefined;
  /** Unique within the queue. Default: a random UUID. */
  id?: Id | undefined;
  /** With `"replace"` or `"reschedule"`: the longest total time by which the waiting job can be postponed. */
  atLatest?: Duration | undefined;
  /** Like `deadline`, but only for the first attempt. */
  expiresIn?: Duration | undefined;
  /** W3C trace context. */
  traceparent?: string | undefined;
}

/** An integer stands for its decimal digits. */
export type Id = string | number | bigint;
export type Kind<Kinds> = (keyof Kinds & string) | Handler;
type PayloadOf<Kinds, K> = K extends keyof Kinds ? Kinds[K] : K extends Handler<infer Payload> ? Payload : never;
type Rest<Kinds, K, Options> =
  undefined extends PayloadOf<Kinds, K>
    ? [payload?: PayloadOf<Kinds, K>, options?: Options]
    : [payload: PayloadOf<Kinds, K>, options?: Options];

export type NewJob<Kinds = AnyKinds> = JobOptions & WithPayload<Kinds, Kind<Kinds>>;
type WithPayload<Kinds, K> = K extends unknown
  ? undefined extends PayloadOf<Kinds, K>
    ? { kind: K; payload?: PayloadOf<Kinds, K> }
    : { kind: K; payload: PayloadOf<Kinds, K> }
  : never;

export interface Abortable {
  /** Ends the call with a `RequestError`, whose `cause` is the signal's reason. */
  signal?: AbortSignal | undefined;
}
export interface Target {
  /** Needed if several queues have a job with this id. */
  queue?: string | undefined;
}
export interface RowTarget extends Target {
  /** Changes only a job of this kind. The runner refuses the row if its `outbox` setting doesn't list the kind. */
  kind?: string | undefined;
}
/** `at` is a `Date`, or milliseconds since 1970. */
export type DueOptions = { delay: Duration; at?: undefined } | { at: Date | number; delay?: undefined };
export interface ResultOptions extends Target, Abortable {
  /** Default: 30 s. If the runner doesn't answer, the call takes up to 5 s more. */
  timeout?: Duration | undefined;
}

export type SendOptions = Partial<Waiting>;
type Waiting = EventOptions & Abortable & { wait: Duration };
export type Delivery = "delivered" | "late" | "repeat" | "too_late" | "unknown";

export interface Enqueued {
  id: string;
  /** `"kept"` can mean that an earlier try of this call has created the job. */
  result: "created" | "kept" | "replaced" | "rescheduled" | "spooled" | "conflict";
  /** The state of the job that has the id, such as `"scheduled"`. */
  state: string;
  dueAt: Date;
}
/** `"asked"`: a runner has not stopped the job yet. */
export type Cancelled = "cancelled" | "asked" | "too_late" | "not_found";
export interface CancelDetails {
  result: Cancelled;
  /**
   * Whether an attempt had started, whose requests the cancel doesn't undo. `undefined` if the answer doesn't show it,
   * as after `"too_late"` or `"not_found"`.
   */
  started: boolean | undefined;
}
export type Rescheduled = "rescheduled" | "too_late" | "not_found";

/** The runner rejected a request, gave no answer, or no longer has a result. */
export class RequestError extends Error {
  constructor(
    why: string,
    details: { ids: string[]; status?: number | undefined; maybeDone: boolean; cause?: unknown },
  );
  /** The jobs of the call, with the ids that the client made. */
  readonly ids: string[];
  /** The HTTP status of the last try, if that got an answer. */
  readonly status: number | undefined;
  /** Whether the change may have been made, for some or all jobs. */
  readonly maybeDone: boolean;
}

/** The job has ended without a result. */
export class JobFailed extends Error {
  constructor(id: string, state: "dead" | "cancelled", error?: { reason: string; message: string } | null);
  readonly id: string;
  readonly state: "dead" | "cancelled";
  /** Such as `"permanent"` or `"expired"`. */
  readonly reason: string | undefined;
}

/** The job has not ended in time. It is not cancelled. */
export class ResultTimeout extends Error {
  constructor(id: string, state?: string);
  readonly id: string;
  /** `undefined` if the job was not found. */
  readonly state: string | undefined;
}
