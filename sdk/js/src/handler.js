// Defines handlers, and runs one attempt: from the payload's bytes to the result, or to the failure.
/** @import { Run, Schema, SchemaIssue, Settings } from "../types/index.js" */
/** @import { Imports, WitFailure } from "../types/runtime.js" */
/** @import { Job } from "./job.js" */
import { causes, Decode, describe, isError, Permanent, Retry, Snooze } from "./errors.js";
import { declare } from "./settings.js";
import { readJson, toBytes, toWholeJson, wrong } from "./values.js";

/** The runner keeps less of a message. This bounds the copy. */
export const MESSAGE_LENGTH_MAX = 8 << 10;

/** What the engine throws. It is no fault of the payload or the result. */
const OUT_OF_MEMORY = "out of memory";

/** @type {Handler[]} */
export const handlers = [];

export class Handler {
  /**
   * @param {string} kind
   * @param {Settings} settings
   * @param {Run<any, unknown>} run
   */
  constructor(kind, settings, run) {
    this.declaration = declare(kind, settings);
    if (typeof run !== "function") throw wrong(`the last argument of the handler ${kind}`, "a function", run);
    this.kind = kind;
    this.alias = settings.alias;
    this.parser = settings.payload;
    this.run = run;
  }

  /**
   * Returns what the user's function returns, which can be a promise.
   * @param {Job} job
   * @param {Uint8Array} bytes the payload
   * @returns {unknown}
   */
  attempt(job, bytes) {
    const { parser, run } = this;
    if (parser === "bytes") return run(job.payload, job);
    let json = null;
    try {
      if (bytes.length > 0) json = readJson(bytes);
    } catch (/** @type {any} */ error) {
      throw error === OUT_OF_MEMORY ? error : new Decode(`the payload is not JSON: ${error.message}`);
    }
    const parsed = parser ? parse(parser, json) : json;
    return parsed instanceof Promise ? parsed.then((payload) => run(payload, job)) : run(parsed, job);
  }
}

/** @type {(kind: string, settings: any, run?: any) => Handler} */
export function handler(kind, settings, run) {
  const defined = run === undefined ? new Handler(kind, {}, settings) : new Handler(kind, settings, run);
  handlers.push(defined);
  return defined;
}

/**
 * Returns a promise only if the parser does, because promises are slow in the engine.
 * @type {(parser: Schema | ((json: unknown) => unknown), json: unknown) => unknown}
 */
export function parse(parser, json) {
  // A schema can be a function too.
  const isSchema = "~standard" in parser;
  /** @type {any} */
  let parsed;
  try {
    parsed = isSchema ? parser["~standard"].validate(json) : parser(json);
  } catch (cause) {
    refuse(cause);
  }
  if (typeof parsed?.then === "function") return Promise.resolve(parsed).then(isSchema ? validValue : null, refuse);
  return isSchema ? validValue(parsed) : parsed;
}

/** @param {unknown} cause */
function refuse(cause) {
  throw cause === OUT_OF_MEMORY ? cause : new Decode("invalid payload", { cause });
}

/** @param {{ value?: unknown, issues?: SchemaIssue[] }} validated */
function validValue({ value, issues }) {
  if (issues) throw new Decode(`invalid payload: ${issues.map(describeIssue).join("; ")}`);
  return value;
}

/** @type {(issue: SchemaIssue) => string} */
function describeIssue({ message, path = [] }) {
  const place = Array.from(path, (step) => String(typeof step === "object" ? step.key : step)).join(".");
  return place ? `${place}: ${message}` : message;
}

/** @type {(returned: any, warn?: (cause: unknown) => void) => Uint8Array} */
export function toResult(returned, warn) {
  if (["Generator", "AsyncGenerator"].includes(returned?.[Symbol.toStringTag])) {
    throw new Permanent("expected a result, got a generator that has not run: remove yield, or loop over it");
  }
  try {
    return toBytes(returned, toWholeJson);
  } catch (cause) {
    if (cause === OUT_OF_MEMORY) throw cause;
    // The work is done, and another attempt would return the same value.
    if (!warn || typeof returned === "function") throw new Permanent("the result cannot be written as JSON", { cause });
    warn(cause);
    return new Uint8Array();
  }
}

/**
 * Converts what a handler threw. An error that is not one of the failures also logs its stack.
 * @type {(thrown: unknown, imports: Imports) => WitFailure}
 */
export function toFailure(thrown, imports) {
  if (thrown instanceof Snooze) return { tag: "snooze", val: BigInt(thrown.afterMs) };
  const message = describe(thrown).slice(0, MESSAGE_LENGTH_MAX).toWellFormed();
  if (thrown instanceof Permanent) return { tag: "permanent", val: message };
  if (thrown instanceof Decode) return { tag: "decode", val: message };
  const afterMs = thrown instanceof Retry && thrown.afterMs !== undefined ? BigInt(thrown.afterMs) : undefined;
  if (!(thrown instanceof Retry)) logStacks(thrown, imports);
  return { tag: "retry", val: { message, afterMs } };
}

/** @type {(thrown: unknown, imports: Imports) => void} */
function logStacks(thrown, { host }) {
  for (const [index, error] of causes(thrown).filter(isError).entries()) {
    host.log("error", `${index > 0 ? "caused by " : ""}${error.stack || error}`.toWellFormed());
  }
}
