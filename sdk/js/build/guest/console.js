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

/** @type {(values: unknown[]) => string} */
function format(values) {
  if (values.length < 2 || typeof values[0] !== "string") return line(values);
  const rest = values.slice(1);
  const head = values[0].replace(/%[sdifjoO%]/g, (at) => (at === "%%" ? "%" : rest.length ? show(rest.shift()) : at));
  return line([head, ...rest]);
}

for (const [method, level] of Object.entries(LEVELS)) {
  Object.assign(console, { [method]: (/** @type {unknown[]} */ ...values) => imports.host.log(level, format(values)) });
}
console.assert = (holds, ...values) => void (holds || console.warn("Assertion failed:", format(values)));
