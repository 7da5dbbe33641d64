// How `job.log` and `console` write their arguments.
import { causes, describe, isError } from "./errors.js";

/** @type {(values: unknown[]) => string} */
export function line(values) {
  return (values.length === 1 ? show(values[0]) : values.map(show).join(" ")).toWellFormed();
}

/** @type {(value: unknown) => string} */
export function show(value) {
  if (typeof value !== "object" || value === null) return String(value);
  if (isError(value)) {
    return causes(value)
      .map((cause) => (isError(cause) ? cause.stack : show(cause)))
      .join("\ncaused by ");
  }
  try {
    return JSON.stringify(value, (_, inner) => plain(inner)) ?? "undefined";
  } catch {
    return `{${Object.keys(value).join(", ")}}`;
  }
}

/**
 * What JSON would lose, in a form that it keeps.
 * @type {(value: unknown) => unknown}
 */
function plain(value) {
  if (typeof value === "bigint") return Number.isSafeInteger(Number(value)) ? Number(value) : String(value);
  if (typeof value === "number") return Number.isFinite(value) ? value : String(value);
  if (isError(value)) return describe(value);
  if (typeof value !== "object" || !value || !(Symbol.iterator in value) || Array.isArray(value)) return value;
  // Reading any other iterable may use it up.
  const isCollection =
    ArrayBuffer.isView(value) || [Map, Set, Headers, URLSearchParams].some((type) => value instanceof type);
  return isCollection ? Array.from(/** @type {Iterable<unknown>} */ (value)) : value;
}
