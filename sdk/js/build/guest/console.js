// `console` writes to the job's log, and during the build to the terminal.
import { line, show } from "../../src/log.js";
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

/** @type {(placeholder: string, value: unknown) => string} */
function fill(placeholder, value) {
  if (placeholder === "%c") return "";
  if (typeof value === "bigint" || typeof value === "symbol") return show(value);
  if (placeholder === "%d") return show(Number(value));
  if (placeholder === "%i") return show(Number.parseInt(show(value), 10));
  if (placeholder === "%f") return show(Number.parseFloat(show(value)));
  return placeholder === "%j" && typeof value === "string" ? JSON.stringify(value) : show(value);
}

/** @type {(values: unknown[]) => string} */
function format(values) {
  if (values.length < 2 || typeof values[0] !== "string") return line(values);
  const rest = values.slice(1);
  const head = values[0].replace(/%[sdifjoOc%]/g, (placeholder) => {
    if (placeholder === "%%") return "%";
    return rest.length > 0 ? fill(placeholder, rest.shift()) : placeholder;
  });
  return line([head, ...rest]);
}

for (const [method, level] of Object.entries(LEVELS)) {
  Object.assign(console, { [method]: (/** @type {unknown[]} */ ...values) => imports.host.log(level, format(values)) });
}
console.assert = (holds, ...values) => {
  if (!holds) console.warn("Assertion failed:", format(values));
};
