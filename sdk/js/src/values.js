// Conversions between the values of JavaScript and those of the runner: texts, bytes, JSON and durations.
/// <reference lib="es2026.json" />
/** @import { Bytes } from "../types/index.js" */

const encoder = new TextEncoder();
const decoder = new TextDecoder("utf-8", { fatal: true });

/** @type {Record<string, number>} */
const UNIT_MS = { ms: 1, s: 1_000, m: 60_000, h: 3_600_000, d: 86_400_000 };

/**
 * The error for a wrong argument.
 * @type {(what: string, expected: string, got: unknown) => TypeError}
 */
export function wrong(what, expected, got) {
  let shown = String(typeof got === "function" ? "a function" : Object(got) === got ? "an object" : got);
  if (typeof got === "string") shown = JSON.stringify(got);
  if (Array.isArray(got)) shown = "an array";
  return new TypeError(`${what}: expected ${expected}, got ${shown}`);
}

/**
 * The runner takes UTF-8, so half of a surrogate pair becomes U+FFFD.
 * @type {(value: unknown, what: string) => string}
 */
export function toText(value, what) {
  if (typeof value !== "string") throw wrong(what, "a string", value);
  return value.toWellFormed();
}

/** @type {(id: unknown, what?: string) => string} */
export function toId(id, what = "id") {
  if (typeof id === "string" || typeof id === "bigint" || Number.isSafeInteger(id)) return String(id).toWellFormed();
  throw wrong(what, "a string or an integer", id);
}

/**
 * Returns undefined if the value is not bytes. Bytes from the runner are no instance of this realm's class.
 * @type {(value: any) => Bytes | undefined}
 */
export function asBytes(value) {
  if (value instanceof Uint8Array) return /** @type {Bytes} */ (value);
  const type = value?.[Symbol.toStringTag];
  return type === "Uint8Array" || type === "ArrayBuffer" ? new Uint8Array(value) : undefined;
}

/**
 * A payload or a result: bytes as they are, nothing for undefined, and all else as JSON.
 * @type {(value: unknown, write?: typeof toJson) => Uint8Array}
 */
export function toBytes(value, write = toJson) {
  return value === undefined ? new Uint8Array() : (asBytes(value) ?? encoder.encode(write(value)));
}

/** @type {(value: unknown) => Uint8Array} */
export function toPayload(value) {
  return toBytes(value, (json) => toWholeJson(json, checkPayloadObject));
}

/** @type {(value: unknown) => Uint8Array} */
export function writeJson(value) {
  return encoder.encode(toWholeJson(value));
}

/** @type {(bytes: Uint8Array) => unknown} */
export function readJson(bytes) {
  return fromJson(decoder.decode(bytes));
}

/** @type {(bytes: Uint8Array) => unknown} */
export function readUnlessEmpty(bytes) {
  return bytes.length > 0 ? readAny(bytes) : undefined;
}

/**
 * Bytes that are not JSON stay bytes.
 * @type {(bytes: Uint8Array) => unknown}
 */
export function readAny(bytes) {
  try {
    return readJson(bytes);
  } catch {
    return bytes;
  }
}

/**
 * JSON, with a BigInt as a number that has all its digits.
 * @type {(value: unknown) => string}
 */
export function toJson(value) {
  let text;
  try {
    text = JSON.stringify(value);
  } catch {
    // Only now, because a function for each value is slower.
    text = JSON.stringify(value, (_, inner) => (typeof inner === "bigint" ? JSON.rawJSON(String(inner)) : inner));
  }
  if (text === undefined) throw wrong("JSON", "a value that it can hold", value);
  return text;
}

/** @type {Record<string, string>} */
const INSTEAD = { Map: "use Object.fromEntries(map)", Set: "use [...set]", Promise: "await it" };

/** @typedef {(object: any, key: string) => void} Check */

/**
 * It throws where `toJson` writes `{}` or `null` in place of a value. `check` can reject further objects.
 * @type {(value: unknown, check?: Check) => string}
 */
export function toWholeJson(value, check) {
  const text = toJson(value);
  if (text.includes("{}") || text.includes("null")) checkWhole({ "the value": value }, check);
  return text;
}

/**
 * A result may be a `Response` or an `Error` that no code reads. In a payload, such an object is a mistake.
 * @type {Check}
 */
function checkPayloadObject(object, key) {
  const type = Object.prototype.toString.call(object).slice("[object ".length, -1);
  if (type === "Date" && Number.isNaN(object.getTime())) throw wrong(`JSON of ${key}`, "a valid Date", "Invalid Date");
  if (type === "Object" || INSTEAD[type] || object.length === 0 || toJson(object) !== "{}") return;
  throw new TypeError(`JSON of ${key}: expected plain data, got a ${type}, which would be empty: convert it first`);
}

/** @type {(holder: any, check?: Check) => void} It makes no call for a plain value, because calls are slow in the engine. */
function checkWhole(holder, check) {
  const keys = Object.keys(holder);
  for (let index = keys.length; index--;) {
    let value = holder[keys[index]];
    if (check && typeof value === "object" && value && !Array.isArray(value)) check(value, keys[index]);
    if (typeof value === "object" && typeof value?.toJSON === "function") value = value.toJSON(keys[index]);
    if (typeof value === "object" && value) {
      const type = value[Symbol.toStringTag];
      if (!type || !INSTEAD[type]) checkWhole(value, check);
      else throw new TypeError(`JSON of ${keys[index]}: expected plain data, got a ${type}: ${INSTEAD[type]}`);
    } else if (typeof value === "number" && value * 0 !== 0) {
      throw wrong(`JSON of ${keys[index]}`, "a finite number or null", value);
    }
  }
}

/**
 * Integers from 2^53 on keep their digits, as a BigInt.
 * @type {(text: string) => unknown}
 */
export function fromJson(text) {
  return mayHaveLongInteger(text) ? JSON.parse(text, keepDigits) : JSON.parse(text);
}

/** @type {(key: string, value: unknown, context: { source?: string }) => unknown} */
function keepDigits(_key, value, { source = "" }) {
  const isRounded = typeof value === "number" && !Number.isSafeInteger(value) && /^-?\d+$/.test(source);
  return isRounded ? BigInt(source) : value;
}

/**
 * Looks for 16 digits in a row, and skips most characters. In the engine, a pattern costs more than parsing.
 * @type {(json: string) => boolean}
 */
function mayHaveLongInteger(json) {
  for (let end = 15; end < json.length;) {
    let before = end;
    // isDigit, without the cost of a call.
    while ((json.charCodeAt(before) ^ 48) < 10) before--;
    if (end - before < 16) end = before + 16;
    else if (json[before] !== '"' && json[before] !== ".") return true;
    else while (isDigit(json.charCodeAt(end))) end++;
  }
  return false;
}

/** @type {(code: number) => boolean} */
const isDigit = (code) => code >= 48 && code <= 57;

/** @type {(integer: bigint) => number | bigint} */
export function exact(integer) {
  return Number.isSafeInteger(Number(integer)) ? Number(integer) : integer;
}

/**
 * Whole milliseconds. A negative number counts as 0, because a time in the past needs no wait.
 * @type {(duration: unknown, what: string) => number}
 */
export function toMs(duration, what) {
  const ms = typeof duration === "string" ? parseDuration(duration.trim()) : duration;
  if (typeof ms === "number" && Math.abs(ms) <= Number.MAX_SAFE_INTEGER) return Math.max(0, Math.ceil(ms));
  throw wrong(what, 'milliseconds, or a duration with ms, s, m, h or d, such as "1m30s"', duration);
}

/**
 * Returns NaN for any other text. It uses no pattern, because the engine would compile that in each job.
 * @type {(text: string) => number}
 */
function parseDuration(text) {
  let ms = 0;
  let at = 0;
  do {
    const start = at;
    while (isDigit(text.charCodeAt(at))) at++;
    const unit = text.startsWith("ms", at) ? "ms" : text.charAt(at);
    ms += Number.parseInt(text.slice(start, at), 10) * UNIT_MS[unit];
    at += unit.length;
  } while (at < text.length);
  return ms;
}

/**
 * Throws if an object of options has a key that is not known, because that is a typing error.
 * @type {(what: string, options: unknown, known: string[]) => void}
 */
export function checkKeys(what, options, known) {
  if (typeof options !== "object" || options === null || options instanceof Date) {
    throw wrong(what, `an object with some of ${known.join(", ")}`, options);
  }
  for (const key of Object.keys(options)) {
    if (!known.includes(key)) throw wrong(what, `one of ${known.join(", ")}`, key);
  }
}
