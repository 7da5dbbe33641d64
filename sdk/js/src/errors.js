// The errors of the library, and how anything that was thrown becomes text.
/** @import { Duration, Refusal, SqlErrorDetails, StepFailedOptions } from "../types/index.js" */
import { checkKeys, toJson, toMs } from "./values.js";

/** Causes can form a cycle. */
const CAUSES_MAX = 8;
const SNOOZE_MS_MIN = 1_000;

export class Retry extends Error {
  name = "Retry";
  /**
   * @param {string} message
   * @param {{after?: Duration, cause?: unknown}} options
   */
  constructor(message, options = {}) {
    super(message, options);
    checkKeys("options of Retry", options, ["after", "cause"]);
    this.afterMs = options.after === undefined ? undefined : toMs(options.after, "after");
  }
}

export class Permanent extends Error {
  name = "Permanent";
}

export class StepFailed extends Permanent {
  name = "StepFailed";
  /**
   * @param {string} message
   * @param {StepFailedOptions} [options]
   */
  constructor(message, options) {
    super(message, options);
    this.step = options?.step ?? "";
    this.reason = options?.reason ?? "error";
    this.refused = options?.refused ?? false;
  }
}

export class Decode extends Error {
  name = "Decode";
}

export class Snooze extends Error {
  name = "Snooze";
  /** @param {Duration} duration */
  constructor(duration) {
    const afterMs = Math.max(toMs(duration, "Snooze"), SNOOZE_MS_MIN);
    super(`runs again in ${afterMs} ms`);
    this.afterMs = afterMs;
  }
}

export class Refused extends Error {
  name = "Refused";
  /**
   * @param {Refusal} reason
   * @param {string} message
   */
  constructor(reason, message) {
    super(message);
    this.reason = reason;
  }
}

export class SqlError extends Error {
  name = "SqlError";
  /**
   * @param {string} message
   * @param {SqlErrorDetails} details
   */
  constructor(message, { sqlstate, code, constraint, refusal } = {}) {
    super(message);
    this.sqlstate = sqlstate;
    this.code = code;
    this.constraint = constraint;
    this.refusal = refusal;
  }
}

/**
 * Makes a call that the runner can refuse.
 * @type {<T>(call: () => T) => T}
 */
export function refusable(call) {
  try {
    return call();
  } catch (/** @type {any} */ error) {
    throw error?.payload?.tag ? new Refused(error.payload.tag, error.payload.val) : error;
  }
}

/** @type {(value: any) => value is Error} */
export function isError(value) {
  return value instanceof Error || Object.prototype.toString.call(value) === "[object Error]";
}

/**
 * The thrown value and its causes.
 * @type {(thrown: unknown) => unknown[]}
 */
export function causes(thrown) {
  const chain = [thrown];
  for (let last = thrown; isError(last) && last.cause != null && chain.length < CAUSES_MAX; last = last.cause) {
    if (chain.includes(last.cause)) break;
    chain.push(last.cause);
  }
  return chain;
}

const OWN = [Retry, Permanent, Decode, Refused, SqlError];

/**
 * Any value as text. An error is followed by the causes that its message doesn't repeat.
 * @type {(value: unknown) => string}
 */
export function describe(value) {
  if (typeof value === "string") return value;
  try {
    return causes(value)
      .map(describeOne)
      .reduce((text, cause) => (text.endsWith(cause) ? text : `${text}: ${cause}`));
  } catch {
    return "[a value that can't be written as text]";
  }
}

/** @type {(value: unknown) => string} */
function describeOne(value) {
  if (!isError(value)) return typeof value === "object" ? describeObject(value) : String(value);
  const isPlain = value.name === "Error" || OWN.some((type) => value instanceof type);
  return isPlain && value.message ? String(value.message) : Error.prototype.toString.call(value);
}

/** @type {(object: any) => string} */
function describeObject(object) {
  try {
    return toJson(object);
  } catch (error) {
    // For example, the object refers to itself.
    if (typeof object.message === "string") return object.message;
    throw error;
  }
}
