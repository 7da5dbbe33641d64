import type { IncomingMessage, ServerResponse } from "node:http";
import type { Connection, RunQuery, SqliteConnection } from "./client.js";
import type { Duration, Handler, Job, Parsed, Parser, Unparsed } from "./index.js";

export { Permanent, Retry, Snooze } from "./index.js";

/** Runs functions of your application for the jobs that a webhook handler posts. */
export class Receiver {
  constructor(options?: ReceiverOptions);
  /** Defines the function of a kind. Its payload is read as JSON. Broken JSON is a dead letter, and other bytes are a `Uint8Array`. */
  handler<Payload = unknown, Result = unknown>(kind: string, run: Receive<Payload, Result>): Handler<Payload, Result>;
  /** A payload that doesn't fit the schema is a dead letter at once. */
  handler<P extends Exclude<Parser, "bytes">, Result>(
    kind: string,
    settings: { payload: P; alias?: string },
    run: Receive<Parsed<P>, Result>,
  ): Handler<Unparsed<P>, Result>;
  /** `alias` is the old name of a renamed kind. The function gets the jobs of both names. */
  handler<Payload = unknown, Result = unknown>(
    kind: string,
    settings: { alias: string },
    run: Receive<Payload, Result>,
  ): Handler<Payload, Result>;
  /** Reading this property, or `listener`, throws if the secret is missing or invalid. */
  readonly fetch: (request: Request) => Promise<Response>;
  /** For `node:http`, Express and NestJS, and as `onRequest` in Fastify. Mount it before any body parser. */
  readonly listener: (
    request: IncomingMessage | { raw: IncomingMessage },
    response: ServerResponse | { raw: ServerResponse; hijack(): unknown },
  ) => Promise<void>;
  /** Runs a function in a test, and throws what it throws. Payload and result pass through JSON. */
  run<P, Result>(kind: string | Handler<P, Result>, payload?: P, job?: TestJob): Promise<Result>;
  /** Rejects new jobs at no attempt's cost, and waits until the answers of the running ones have left. */
  close(): Promise<void>;
}

export interface ReceiverOptions {
  /** One secret, or several with spaces between them. Default: `HOURHAND_WEBHOOK_SECRET`. */
  secret?: string | undefined;
  /** The most jobs that run at once in this process. Default: 32. */
  slots?: number | undefined;
  /**
   * How long a function may run. Then its attempt fails, the health check fails, and `hourhand-receiver` finishes its
   * other jobs and exits with 1. Default: `HOURHAND_HARD_LIMIT`, or else no limit.
   */
  hardLimit?: Duration | undefined;
}

export type Receive<Payload, Result> = (payload: Payload, job: ReceivedJob) => Result | Promise<Result>;
export type TestJob = Partial<Omit<ReceivedJob, "kind" | "isLastAttempt" | "firstTime">>;
type Stored = "id" | "kind" | "queue" | "attempt" | "maxAttempts" | "isLastAttempt" | "enqueuedAt" | "meta";

export interface ReceivedJob extends Pick<Job, Stored> {
  /** The same for every attempt. Unlike `id`, no later job has it. */
  readonly webhookId: string;
  /** When the runner stops waiting. It is missing if the request has no deadline, as in a test. */
  readonly deadline: Date | undefined;
  /** Aborts at the deadline. */
  readonly signal: AbortSignal;
  /**
   * Inserts `webhookId` into `hourhand_received` in your transaction, and returns false if it is there already.
   * Takes what `Outbox` takes. On MySQL, a function needs the dialect.
   */
  firstTime(connection: Connection | RunQuery<PromiseLike<unknown>>, dialect?: "mysql"): Promise<boolean>;
  firstTime(connection: SqliteConnection | RunQuery<object | number>): boolean;
}
