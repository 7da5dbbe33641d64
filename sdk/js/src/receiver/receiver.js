// Runs the application's functions for the requests of a webhook handler.
/** @import { IncomingMessage, ServerResponse } from "node:http" */
/** @import { ReceivedJob, ReceiverOptions, TestJob } from "../../types/receiver.js" */
/** @import { Answer, Chunks, Header } from "./protocol.js" */
import { describe } from "../errors.js";
import { Handler, parse, toResult } from "../handler.js";
import { DAY_MS } from "../settings.js";
import { checkKeys, readAny, readUnlessEmpty, toMs, toPayload, wrong } from "../values.js";
import { Attempt } from "./attempt.js";
import { Deliveries } from "./deliveries.js";
import { jobOf } from "./job.js";
import { answer, failure, isHealthCheck, keysOf, refuseBrokenJson, verified } from "./protocol.js";
import { Slots } from "./slots.js";

/** How long a repeat waits for the running job if its runner sends no deadline. */
const WAIT_MS_DEFAULT = 30_000;
/** A timer of Node.js takes little more. */
const HARD_LIMIT_MS_MAX = 24 * DAY_MS;

export class Receiver {
  [Symbol.toStringTag] = "hourhand.Receiver";
  #options;
  #slots;
  #deliveries = new Deliveries();
  /** @type {Map<string, {handler: Handler, stack: string}>} */
  #handlers = new Map();
  /** @type {number | undefined} */
  #hardLimitMs;
  #onStuck = () => {};

  /** @param {ReceiverOptions} options */
  constructor(options = {}) {
    checkKeys("options of Receiver", options, ["secret", "slots", "hardLimit"]);
    const slots = options.slots ?? 32;
    if (!Number.isInteger(slots) || slots < 1) throw wrong("slots", "a whole number from 1", slots);
    this.#options = { ...options };
    this.#slots = new Slots(slots);
  }

  /** @type {(kind: string, settings: any, run?: any) => Handler} */
  handler(kind, settings, run) {
    if (run === undefined) [settings, run] = [{}, settings];
    if (settings?.steps) throw new TypeError("a receiver has no steps, which need the sandbox: use handler()");
    checkKeys(`settings of ${kind} (others belong in the manifest)`, settings, ["payload", "alias"]);
    if (settings.payload === "bytes") throw wrong("payload", "a schema or a function", settings.payload);
    const names = settings.alias === undefined ? [kind] : [kind, settings.alias];
    const taken = names.find((name) => this.#handlers.has(name));
    if (taken) throw new TypeError(`kind ${taken}: expected one function, got a second`);

    const handler = new Handler(kind, settings, run);
    const caller = { stack: "" };
    Error.captureStackTrace(caller, this.handler);
    const stack = String(caller.stack).replace(/^.*\n/, "");
    for (const name of names) this.#handlers.set(name, { handler, stack });
    return handler;
  }

  get fetch() {
    const keys = this.#prepare();
    return async (/** @type {Request} */ request) => {
      const header = (/** @type {string} */ name) => request.headers.get(name) ?? "";
      const chunks = request.bodyUsed ? undefined : (request.body ?? []);
      const { status, headers, body } = await this.#receive(keys, request.method, header, chunks);
      return new Response(this.#slots.isClosed ? this.#deliveries.followedBody(body) : body, { status, headers });
    };
  }

  get listener() {
    const keys = this.#prepare();
    return async (/** @type {any} */ givenRequest, /** @type {any} */ givenResponse) => {
      // Fastify wraps both.
      givenResponse.hijack?.();
      /** @type {IncomingMessage} */
      const request = givenResponse.hijack ? givenRequest.raw : givenRequest;
      /** @type {ServerResponse} */
      const response = givenResponse.hijack ? givenResponse.raw : givenResponse;

      const header = (/** @type {string} */ name) => `${request.headers[name] ?? ""}`;
      const raw = [givenRequest.body, givenRequest.rawBody].find(Buffer.isBuffer);
      const chunks = request.readableDidRead ? raw && [raw] : request.iterator({ destroyOnReturn: false });
      const { status, headers, body } = await this.#receive(keys, request.method, header, chunks);

      // A middleware may have answered at a timeout of its own.
      if (response.headersSent) return;
      if (this.#slots.isClosed || status === 413) response.setHeader("connection", "close");
      this.#deliveries.followResponse(response);
      response.writeHead(status, { ...headers, "content-length": body.length }).end(body);
    };
  }

  /** @type {(handler: string | {kind: string}, payload?: unknown, fields?: TestJob) => Promise<any>} */
  async run(handler, payload, fields = {}) {
    const kind = typeof handler === "string" ? handler : handler?.kind;
    const found = this.#handlers.get(kind);
    if (!found) throw new TypeError(this.#unknown(kind));

    const stored = { id: "test", queue: kind, attempt: 1, maxAttempts: 5, enqueuedAt: new Date(), meta: {} };
    const sent = { webhookId: crypto.randomUUID(), deadline: undefined, signal: new AbortController().signal };
    checkKeys("the job of run", fields, Object.keys({ ...stored, ...sent }));
    const job = jobOf({ kind, ...stored, ...sent, ...fields });
    return readUnlessEmpty(await call(found.handler, readUnlessEmpty(toPayload(payload)) ?? null, job));
  }

  async close() {
    await this.#slots.close();
    await this.#deliveries.finish();
  }

  /**
   * For `hourhand-receiver`, which may have another copy of this class. Returns the hard limit.
   * @type {(onStuck: () => void) => number | undefined}
   */
  [Symbol.for("hourhand.supervise")](onStuck) {
    this.#onStuck = onStuck;
    return this.#hardLimitMs;
  }

  /** Reads the settings that only serving needs, and returns the signing keys. */
  #prepare() {
    const { secret, hardLimit } = this.#options;
    const name = hardLimit === undefined ? "HOURHAND_HARD_LIMIT" : "hardLimit";
    const limit = hardLimit ?? (process.env.HOURHAND_HARD_LIMIT?.trim() || undefined);
    if (limit !== undefined) {
      this.#hardLimitMs = toMs(limit, name);
      if (this.#hardLimitMs < 1 || this.#hardLimitMs > HARD_LIMIT_MS_MAX) throw wrong(name, "1ms to 24d", limit);
    }
    return keysOf(secret);
  }

  /** @type {(keys: Buffer[], method: string | undefined, header: Header, chunks: Chunks | undefined) => Promise<Answer>} */
  async #receive(keys, method, header, chunks) {
    if (isHealthCheck(method, header)) return this.#slots.health();

    const body = await verified(keys, header, chunks).catch((error) => answer("retry", 500, describe(error)));
    if ("status" in body) return body;
    const json = /** @type {any} */ (readAny(body));
    if (typeof json?.kind !== "string") {
      return answer("retry", 400, "expected a job in JSON, got a body without a kind");
    }

    const deadline = Math.min(Number(header("hourhand-deadline")), Date.now() + DAY_MS) || undefined;
    const leftMs = deadline ? deadline - Date.now() : WAIT_MS_DEFAULT;
    const late = `the deadline passed ${-leftMs} ms before the request arrived: check the clocks of runner and receiver`;
    if (leftMs <= 0) return answer("unavailable", 408, late);

    const webhookId = header("webhook-id");
    const earlier = this.#slots.earlierAnswer(webhookId);
    if (earlier) return within(leftMs, earlier);

    const found = this.#handlers.get(json.kind);
    const refusal = this.#slots.refusal();
    if (refusal) return refusal;
    if (!found) return answer("retry", 404, this.#unknown(json.kind));

    const run = (/** @type {AbortSignal} */ signal) => answerOf(found.handler, json, { webhookId, deadline, signal });
    const limits = { deadline, hardLimitMs: this.#hardLimitMs, onStuck: this.#onStuck };
    return this.#slots.run(webhookId, new Attempt(json, found.stack), run, limits);
  }

  /** @type {(kind: string) => string} */
  #unknown(kind) {
    return `no function for the kind ${kind}: the receiver has ${[...this.#handlers.keys()].join(", ") || "none"}`;
  }
}

/** @type {(handler: Handler, json: any, request: {webhookId: string, deadline?: number | undefined, signal: AbortSignal}) => Promise<Answer>} */
async function answerOf(handler, json, { webhookId, deadline, signal }) {
  const { id, kind, queue, attempt, max_attempts: maxAttempts, meta, payload_base64: base64 } = json;
  const times = { enqueuedAt: new Date(json.enqueued_at), deadline: deadline ? new Date(deadline) : undefined };
  const job = jobOf({ id, kind, queue, attempt, maxAttempts, meta, webhookId, signal, ...times });
  try {
    const payload = base64 ? new Uint8Array(Buffer.from(base64, "base64")) : json.payload;
    return answer("completed", 200, await call(handler, payload, job));
  } catch (thrown) {
    return failure(thrown, job);
  }
}

/** @type {(handler: any, payload: unknown, job: ReceivedJob) => Promise<Uint8Array>} */
async function call({ parser, run }, payload, job) {
  if (!parser) refuseBrokenJson(payload);
  const returned = await run(parser ? await parse(parser, payload) : payload, job);
  return toResult(returned, (cause) => {
    console.warn("hourhand: job %s of kind %s completes without a result: %s", job.id, job.kind, describe(cause));
  });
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
