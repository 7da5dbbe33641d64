// `console` writes to the job's log, and during the build to the terminal.
import { imports } from "./job.js";

/** @type {Record<string, import("../../types/index.js").Level>} */
const LEVELS = {
  error: "error",
  warn: "warn",
  log: "info",
  info: "info",
  dir: "info",
  table: "info",
  debug: "debug",
  trace: "trace",
};

/**
 * @param {unknown} value
 * @returns {string}
 */
export function show(value) {
  if (value instanceof Error)
    return `${value.stack}${value.cause instanceof Error ? `\ncaused by ${value.cause.stack}` : ""}`;
  if (typeof value !== "object" || value === null) return String(value);
  try {
    return JSON.stringify(value, (_, inner) => {
      if (inner instanceof Map || inner instanceof Set || inner instanceof Headers) return [...inner];
      return typeof inner === "bigint" || inner instanceof Error ? String(inner) : inner;
    });
  } catch {
    return `{${Object.keys(value).join(", ")}}`;
  }
}

/** @param {unknown[]} values */
function format([first = "", ...rest]) {
  const fill = (/** @type {string} */ place) => (rest.length > 0 ? show(rest.shift()) : place);
  const head = typeof first === "string" && first.includes("%") ? first.replace(/%[sdifjoO]/g, fill) : show(first);
  return [head, ...rest.map(show)].join(" ").toWellFormed();
}

for (const [method, level] of Object.entries(LEVELS)) {
  Object.assign(console, { [method]: (/** @type {unknown[]} */ ...values) => imports.host.log(level, format(values)) });
}
