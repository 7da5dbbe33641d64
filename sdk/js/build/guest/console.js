// `console` writes to the job's log, and during the build to the terminal.
import { format } from "../../src/log.js";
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

for (const [method, level] of Object.entries(LEVELS)) {
  Object.assign(console, { [method]: (/** @type {unknown[]} */ ...values) => imports.host.log(level, format(values)) });
}
