// Statements to the databases that the manifest grants. Values travel beside a statement, never in its text.
// Common paths avoid iterators and callbacks, which are slow in the engine.
/** @import { Answer, Database, Statement } from "../types/index.js" */
/** @import { Imports, WitRows, WitSqlError, WitValue } from "../types/runtime.js" */
import { SqlError } from "./errors.js";
import { asBytes, exact, fromJson, toWholeJson } from "./values.js";

/** The key under which a database gives its host and its name to the adapters. */
export const SOURCE = Symbol();
/** @type {{ host: Imports["sql"], name: string }[]} The open transactions of adapters, the innermost last. */
export const savepoints = [];

/** @type {(host: Imports["sql"]) => SqlError | undefined} The runner must not commit a part of a transaction. */
export function unendedTransaction(host) {
  if (savepoints.length === 0 || !savepoints.some((open) => open.host === host)) return undefined;
  const remedy = "await it, or its commit or rollback. Inside it, use only `tx`, because `db` waits for its end";
  return new SqlError(`the handler stopped while a transaction was open: ${remedy}`);
}

export class Json {
  /** @param {unknown} value */
  constructor(value) {
    this.value = value;
  }
}

/** @type {(host: Imports["sql"], name: string) => Database & { [SOURCE]: object }} */
export function database(host, name) {
  /** @type {(statement: Statement, parameters: unknown[]) => Answer<any>} */
  const answer = (statement, parameters) => toAnswer(send(host, name, statement, parameters));
  return {
    execute: (statement, ...parameters) => Number(send(host, name, statement, parameters).changed),
    query: (statement, ...parameters) => answer(statement, parameters).rows,
    one(statement, ...parameters) {
      const row = atMostOne(answer(statement, parameters).rows);
      if (!row) throw new SqlError("expected one row, got none: use optional if there may be none");
      return row;
    },
    optional: (statement, ...parameters) => atMostOne(answer(statement, parameters).rows),
    run: (statement, ...parameters) => answer(statement, parameters),
    arrays: (statement, ...parameters) => toAnswer(send(host, name, statement, parameters), "arrays").rows,
    [SOURCE]: { host, name },
  };
}

/** @type {<T>(rows: T[]) => T | null} */
function atMostOne(rows) {
  if (rows.length > 1) throw new SqlError(`expected one row, got ${rows.length}: use query, or add LIMIT 1`);
  return rows[0] ?? null;
}

/**
 * All databases take `$1`, `$2` and so on in order.
 * @type {(statement: Statement) => string}
 */
function textOf(statement) {
  if (typeof statement === "string") return statement;
  if (!Array.isArray(statement?.raw)) {
    throw new TypeError(`a statement is a text or a tagged template, got ${typeof statement}`);
  }
  // A piece is undefined if it has a backslash that JavaScript can't read, as in '\1'.
  let text = statement[0] ?? statement.raw[0];
  for (let at = 1; at < statement.length; at++) text += `$${at}${statement[at] ?? statement.raw[at]}`;
  return text;
}

/** @type {(host: Imports["sql"], name: string, statement: Statement, parameters: unknown[], from?: object) => WitRows} */
export function send(host, name, statement, parameters, from) {
  const innermost = savepoints.length > 0 && savepoints.findLast((open) => open.host === host && open.name === name);
  // Its rollback would undo this statement too.
  if (innermost && innermost !== from) {
    const remedy = "send the statement through that transaction, or await the transaction first";
    throw new SqlError(`a transaction is open on the job's only connection to ${name}: ${remedy}`);
  }
  const text = textOf(statement);
  const sent = [];
  const convert = host.showsNumbersAsText ? toValue : toTypedValue;
  for (let at = 0; at < parameters.length; at++) sent[at] = convert(parameters[at], at + 1);
  try {
    return host.run(name, text.toWellFormed(), sent);
  } catch (/** @type {any} */ error) {
    throw error?.payload?.tag ? toError(error.payload) : error;
  }
}

/** @type {(answer: WitRows, shape?: "arrays" | "last wins", read?: typeof fromValue) => Answer<any>} */
export function toAnswer(answer, shape, read = fromValue) {
  const { values, changed, lastId } = answer;
  /** @type {Answer["columns"]} */
  const columns = [];
  /** @type {Record<string, unknown>} A row starts as a copy, so that a column can be named `__proto__`. */
  const blank = Object.create(null);
  for (let at = 0; at < answer.columns.length; at++) {
    const { 0: column, 1: type } = answer.columns[at];
    if (column in blank && values.length > 0 && !shape) {
      throw new SqlError(`column ${JSON.stringify(column)} is there twice: rename one with AS`);
    }
    blank[column] = null;
    columns[at] = [column, type];
  }
  const rows = [];
  for (let first = 0; first < values.length; first += columns.length) {
    /** @type {any} */
    const row = shape === "arrays" ? [] : { ...blank };
    for (let at = 0; at < columns.length; at++) {
      row[shape === "arrays" ? at : columns[at][0]] = read(values[first + at], columns[at][1]);
    }
    rows.push(row);
  }
  return { columns, rows, changed: Number(changed), lastId: lastId === undefined ? null : exact(lastId) };
}

/** @type {(error: WitSqlError) => SqlError} */
function toError({ tag, val }) {
  if (tag === "refused") return new SqlError(val.val, { refusal: val.tag });
  const { message, sqlstate, code, constraintName } = val;
  const details = { sqlstate, code: code || undefined, constraint: constraintName };
  return new SqlError(`${message} (SQLSTATE ${sqlstate}${code ? `, code ${code}` : ""})`, details);
}

/**
 * Like `toValue`, but long integers and the elements of a list keep their types, as JSON.
 * @type {typeof toValue}
 */
function toTypedValue(value, number) {
  const plain = toValue(value, number);
  if (plain.tag === "text" && typeof value === "bigint") return { tag: "json", val: plain.val };
  if (plain.tag !== "texts") return plain;

  const elements = [...value];
  const hasTypes = elements.some((element) => ["number", "bigint", "boolean"].includes(typeof element));
  const fitsJson = elements.every((element) => typeof element !== "number" || Number.isFinite(element));
  return hasTypes && fitsJson ? { tag: "json", val: toWholeJson(elements) } : plain;
}

/** @type {(value: any, number: number) => WitValue} */
export function toValue(value, number) {
  if (value === null) return { tag: "null" };
  if (typeof value === "boolean") return { tag: "boolean", val: value };
  if (typeof value === "string") return { tag: "text", val: value.toWellFormed() };
  if (typeof value === "number") {
    return Number.isSafeInteger(value) ? { tag: "integer", val: BigInt(value) } : { tag: "real", val: value };
  }
  if (typeof value === "bigint") {
    return BigInt.asIntN(64, value) === value ? { tag: "integer", val: value } : { tag: "text", val: String(value) };
  }
  if (typeof value !== "object") {
    throw new TypeError(`parameter ${number}: expected a value, or null for NULL, got ${typeof value}`);
  }
  if (value instanceof Json) return { tag: "json", val: toWholeJson(value.value) };
  if (value instanceof Date) return { tag: "text", val: value.toISOString() };
  const bytes = asBytes(value);
  if (bytes) return { tag: "bytes", val: bytes };
  if (Array.isArray(value) || value instanceof Set) {
    const elements = Array.from(value, (element) => toValue(element, number));
    const isNested = elements.some(({ tag }) => ["bytes", "json", "texts"].includes(tag));
    if (isNested) return { tag: "json", val: toWholeJson([...value]) };
    return { tag: "texts", val: elements.map(({ tag, val }) => (tag === "null" ? undefined : String(val))) };
  }
  // The decimals and times of libraries write themselves as a string.
  const written = value.toJSON?.();
  if (typeof written === "string") return toValue(written, number);
  // Their JSON doesn't have their bytes.
  const type = value[Symbol.toStringTag];
  if (ArrayBuffer.isView(value) || type === "Blob" || type === "File") {
    throw new TypeError(`parameter ${number}: expected a Uint8Array for bytes, or an Array for numbers, got ${type}`);
  }
  return { tag: "json", val: toWholeJson(value instanceof Map ? Object.fromEntries(value) : value) };
}

/** @type {(value: WitValue, type: string) => unknown} */
export function fromValue({ tag, val }, type) {
  if (tag === "null") return null;
  if (tag === "integer") return exact(val);
  if (tag === "bytes") return new Uint8Array(val);
  if (tag === "json") return fromJson(val);
  if (tag === "texts") return Array.from(val, (text) => (text === undefined ? null : fromElement(text, type)));
  return val;
}

/** @type {(text: string, type: string) => unknown} */
function fromElement(text, type) {
  if (/^int[248]\[/.test(type)) return exact(BigInt(text));
  if (/^float[48]\[/.test(type)) return Number(text);
  if (/^bool\[/.test(type)) return text.startsWith("t");
  return /^jsonb?\[/.test(type) ? fromJson(text) : text;
}
