// Runs the application's functions for the requests of a webhook handler: within its slots, and each job once at a time.
/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { ReceivedJob, ReceiverOptions, TestJob } from "../../types/receiver.js" */
/** @import { Answer, Chunks, Header } from "./protocol.js" */
import { MIB } from "../checks.js";
import { describe } from "../errors.js";
import { Handler, parse, toResult } from "../handler.js";
import { DAY_MS } from "../settings.js";
import { checkKeys, readAny, readUnlessEmpty, toBytes, wrong } from "../values.js";
import { jobOf } from "./job.js";
import { answer, failure, keysOf, verified } from "./protocol.js";

const COMPLETED_MAX = 1_000;
const COMPLETED_BYTES_MAX = 8 * MIB;
/** How long a repeat waits for the running job if its runner sends no deadline. */
const WAIT_MS_DEFAULT = 30_000;

export class Receiver {
  [Symbol.toStringTag] = "hourhand.Receiver";
  #secret;
  #slots;
  #isClosed = false;
  /** @type {Map<string, any>} */
  #handlers = new Map();
  /** @type {Map<string, Promise<Answer>>} By Webhook-Id. */
  #running = new Map();
  /** @type {Map<string, Answer>} By Webhook-Id, the oldest first. */
  #completed = new Map();
  #completedBytes = 0;

  /** @param {ReceiverOptions} options */
  constructor(options = {}) {
    checkKeys("options of Receiver", options, ["secret", "slots"]);
    this.#secret = options.secret;
    this.#slots = options.slots ?? 32;
    if (!Number.isInteger(this.#slots) || this.#slots < 1) throw wrong("slots", "a whole number from 1", this.#slots);
  }

  /** @type {(kind: string, settings: any, run?: any) => Handler} */
  handler(kind, settings, run) {
    if (run === undefined) [settings, run] = [{}, settings];
    if (settings?.steps) throw new TypeError("a receiver has no steps, which need the sandbox: use handler()");
    checkKeys(`settings of ${kind} (others belong in the manifest)`, settings, ["payload"]);
    if (settings.payload === "bytes") throw wrong("payload", "a schema or a function", settings.payload);
    if (this.#handlers.has(kind)) throw new TypeError(`kind ${kind}: expected one function, got a second`);
    return this.#handlers.set(kind, new Handler(kind, settings, run)).get(kind);
  }

  get fetch() {
    const keys = keysOf(this.#secret);
    return async (/** @type {Request} */ request) => {
      const chunks = request.bodyUsed ? undefined : (request.body ?? []);
      const { body, ...head } = await this.#receive(keys, (name) => request.headers.get(name) ?? "", chunks);
      return new Response(body, head);
    };
  }

  get listener() {
    const keys = keysOf(this.#secret);
    return async (
      /** @type {IncomingMessage & {body?: unknown}} */ request,
      /** @type {ServerResponse} */ response,
    ) => {
      const raw = Buffer.isBuffer(request.body) ? [request.body] : undefined;
      const chunks = request.readableDidRead ? raw : request.iterator({ destroyOnReturn: false });
      const { status, headers, body } = await this.#receive(keys, (name) => `${request.headers[name] ?? ""}`, chunks);
      // A middleware may have answered at a timeout of its own.
      if (response.headersSent) return;
      if (this.#isClosed || status === 413) response.setHeader("connection", "close");
      response.writeHead(status, { ...headers, "content-length": body.length }).end(body);
    };
  }

  /** @type {(handler: string | {kind: string}, payload?: unknown, fields?: TestJob) => Promise<any>} */
  async run(handler, payload, fields = {}) {
    const kind = typeof handler === "string" ? handler : handler?.kind;
    if (!this.#handlers.has(kind)) throw new TypeError(this.#unknown(kind));
    const stored = { id: "test", queue: kind, attempt: 1, maxAttempts: 5, enqueuedAt: new Date(), meta: {} };
    const sent = { webhookId: crypto.randomUUID(), deadline: undefined, signal: new AbortController().signal };
    checkKeys("the job of run", fields, Object.keys({ ...stored, ...sent }));
    const job = jobOf({ kind, ...stored, ...sent, ...fields });
    return readUnlessEmpty(await this.#call(readUnlessEmpty(toBytes(payload)) ?? null, job));
  }

  async close() {
    this.#isClosed = true;
    await Promise.all(this.#running.values());
  }

  /** @type {(keys: Buffer[], header: Header, chunks: Chunks | undefined) => Promise<Answer>} */
  async #receive(keys, header, chunks) {
    const body = await verified(keys, header, chunks).catch((error) => answer("retry", 500, describe(error)));
    if ("status" in body) return body;
    const json = /** @type {any} */ (readAny(body));
    if (typeof json?.kind !== "string")
      return answer("retry", 400, "expected a job in JSON, got a body without a kind");
    const id = header("webhook-id");
    const deadline = Math.min(Number(header("hourhand-deadline")), Date.now() + DAY_MS) || undefined;
    const leftMs = deadline ? deadline - Date.now() : WAIT_MS_DEFAULT;
    const late = `the deadline passed ${-leftMs} ms before the request arrived: check the clocks of runner and receiver`;
    if (leftMs <= 0) return answer("unavailable", 408, late);
    const earlier = this.#completed.get(id) ?? this.#running.get(id);
    if (earlier) return within(leftMs, earlier);
    if (this.#isClosed) return answer("unavailable", 503, "the receiver is shutting down");
    if (!this.#handlers.has(json.kind)) return answer("retry", 404, this.#unknown(json.kind));
    if (this.#running.size >= this.#slots) return answer("busy", 503, `all ${this.#slots} slots are in use`);
    const run = this.#attempt(json, id, deadline).finally(() => this.#running.delete(id));
    this.#running.set(id, run);
    return run;
  }

  /** @type {(json: any, webhookId: string, deadline: number | undefined) => Promise<Answer>} */
  async #attempt(json, webhookId, deadline) {
    const { id, kind, queue, attempt, max_attempts: maxAttempts, meta, payload_base64: base64 } = json;
    const timeout = new AbortController();
    const abort = () => timeout.abort(new DOMException("the job's deadline has passed", "TimeoutError"));
    const timer = deadline && setTimeout(abort, deadline - Date.now());
    const times = { enqueuedAt: new Date(json.enqueued_at), deadline: deadline ? new Date(deadline) : undefined };
    const job = jobOf({ id, kind, queue, attempt, maxAttempts, meta, webhookId, signal: timeout.signal, ...times });
    try {
      const payload = base64 ? new Uint8Array(Buffer.from(base64, "base64")) : json.payload;
      return this.#remember(webhookId, answer("completed", 200, await this.#call(payload, job)));
    } catch (thrown) {
      return failure(thrown, job);
    } finally {
      clearTimeout(timer);
    }
  }

  /** @type {(payload: unknown, job: ReceivedJob) => Promise<Uint8Array>} */
  async #call(payload, job) {
    const { parser, run } = this.#handlers.get(job.kind);
    return toResult(await run(parser ? await parse(parser, payload) : payload, job), (cause) => {
      console.warn("hourhand: job %s of kind %s completes without a result: %s", job.id, job.kind, describe(cause));
    });
  }

  /** @type {(webhookId: string, completed: Answer) => Answer} */
  #remember(webhookId, completed) {
    this.#completed.set(webhookId, completed);
    this.#completedBytes += completed.body.length;
    for (const [oldest, { body }] of this.#completed) {
      if (this.#completed.size <= COMPLETED_MAX && this.#completedBytes <= COMPLETED_BYTES_MAX) break;
      this.#completed.delete(oldest);
      this.#completedBytes -= body.length;
    }
    return completed;
  }

  /** @type {(kind: string) => string} */
  #unknown(kind) {
    return `no function for the kind ${kind}: the receiver has ${[...this.#handlers.keys()].join(", ") || "none"}`;
  }
}

/** @type {(ms: number, earlier: Answer | Promise<Answer>) => Promise<Answer>} */
function within(ms, earlier) {
  return new Promise((resolve) => {
    const timer = setTimeout(resolve, ms, answer("retry", 500, "an earlier attempt of this job is still running"));
    Promise.resolve(earlier)
      .then(resolve)
      .finally(() => clearTimeout(timer));
  });
}
