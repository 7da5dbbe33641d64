// The second argument of a handler. Its parts are made on first use, so a job pays only for what it uses.
// Methods are getters too, so that `{ enqueue, sql }` works in a parameter list.
/** @import * as api from "../types/index.js" */
/** @import { Imports, Stepper, WitJob } from "../types/runtime.js" */
import { asEvent, enqueue } from "./enqueue.js";
import { describe, Permanent, refusable } from "./errors.js";
import { line } from "./log.js";
import { database } from "./sql.js";
import { state } from "./state.js";
import { toText, wrong } from "./values.js";

/** The backoff if the runner sends none. */
const BACKOFF_MS_DEFAULT = 15_000;
/** The most that a server can add to the backoff. */
const BEYOND_BACKOFF_MS_MAX = 2 * 3_600_000;

/** @implements {api.Job} */
export class Job {
  #job;
  #imports;
  #steps;
  /** @type {{ meta?: Record<string, string>, payload?: api.Bytes, log?: api.Log, state?: api.State }} */
  #made = {};

  /**
   * @param {WitJob} job
   * @param {Imports} imports
   * @param {Stepper} steps
   */
  constructor(job, imports, steps) {
    this.#job = job;
    this.#imports = imports;
    this.#steps = steps;
    this.id = job.id;
    this.kind = job.kind;
    this.queue = job.queue;
    this.attempt = job.attempt;
    this.maxAttempts = job.maxAttempts;
  }

  get isLastAttempt() {
    return this.attempt >= this.maxAttempts;
  }

  get enqueuedAt() {
    return new Date(Number(this.#job.enqueuedAt));
  }

  get dueAt() {
    return new Date(Number(this.#job.dueAt));
  }

  get deadline() {
    return new Date(Number(this.#job.deadline));
  }

  get scheduledFor() {
    return this.meta["hourhand.scheduled_for"];
  }

  get meta() {
    this.#made.meta ??= Object.fromEntries(this.#job.meta);
    return this.#made.meta;
  }

  get metaAll() {
    return Array.from(this.#job.meta, ([key, value]) => /** @type {const} */ ([key, value]));
  }

  get facts() {
    return Object.fromEntries(this.#job.facts);
  }

  get idempotencyKey() {
    return this.facts.idempotency_key ?? this.id;
  }

  get traceparent() {
    return this.facts.traceparent;
  }

  get payload() {
    this.#made.payload ??= new Uint8Array(this.#job.payload);
    return this.#made.payload;
  }

  get log() {
    this.#made.log ??= log(this.#imports.host);
    return this.#made.log;
  }

  get state() {
    this.#made.state ??= state(this.#imports.state, "");
    return this.#made.state;
  }

  /** @returns {api.Job["remainingMs"]} */
  get remainingMs() {
    return () => Math.max(0, Number(this.#job.deadline) - Date.now());
  }

  /** @returns {api.Job["retryDelay"]} */
  get retryDelay() {
    return (asked) => {
      const backoff = Number(this.facts.backoff_ms ?? BACKOFF_MS_DEFAULT);
      const ms = typeof asked === "string" ? retryAfterMs(asked.trim()) : Number(asked);
      return Math.min(Math.max(ms || 0, backoff), backoff + BEYOND_BACKOFF_MS_MAX);
    };
  }

  /** @returns {api.Job["progress"]} */
  get progress() {
    return (percent, message = "") => {
      if (typeof percent !== "number") throw wrong("progress", "a number from 0 to 100", percent);
      // 0 of 0 is NaN, which shouldn't fail a job.
      const whole = Math.min(Math.max(Math.floor(percent) || 0, 0), 100);
      this.#imports.host.progress(whole, describe(message).toWellFormed());
    };
  }

  /** @returns {api.Job["isCancelled"]} */
  get isCancelled() {
    return () => this.#imports.host.isCancelled();
  }

  /** @returns {api.Job["secret"]} */
  get secret() {
    return (name) => refusable(() => this.#imports.host.secret(toText(name, "the name of a secret")));
  }

  /** @returns {(kind: string | api.Handler, payload?: unknown, options?: api.EnqueueOptions) => string} */
  get enqueue() {
    return (kind, payload, options) => enqueue(this.#imports.jobs, kind, payload, options);
  }

  /** @returns {api.Job["send"]} */
  get send() {
    return (kind, id, event, payload, options = {}) => void this.enqueue(kind, payload, asEvent(id, event, options));
  }

  get step() {
    return this.#steps.step;
  }

  get sleep() {
    return this.#steps.sleep;
  }

  get waitFor() {
    return this.#steps.waitFor;
  }

  get call() {
    return this.#steps.call;
  }

  get changed() {
    return this.#steps.changed;
  }

  get stepKey() {
    if (this.#steps.key) return this.#steps.key;
    throw new Permanent("stepKey outside a step: read it in the function that you pass to job.step");
  }

  /** @returns {api.Job["sql"]} */
  get sql() {
    return (name) => database(this.#imports.sql, toText(name, "the name of a database"));
  }
}

/** @type {(host: Imports["host"]) => api.Log} */
function log(host) {
  /** @type {(level: api.Level) => (...parts: unknown[]) => void} */
  const at =
    (level) =>
    (...parts) =>
      host.log(level, line(parts));
  return { error: at("error"), warn: at("warn"), info: at("info"), debug: at("debug"), trace: at("trace") };
}

/**
 * A `Retry-After` header has seconds or a date. Each form of date begins with the day's name, and is in UTC.
 * @type {(header: string) => number}
 */
function retryAfterMs(header) {
  if (/^\d+$/.test(header)) return Number(header) * 1_000;
  return /^[A-Z]/.test(header) ? Date.parse(header.replace(/( GMT)?$/, " GMT")) - Date.now() : 0;
}
