// Checks the settings of a handler, and converts them to its line in the section `hourhand.handlers`.
// Targets, cron expressions and zones get a rough check here. The runner has the exact rules.
/** @import { Settings } from "../types/index.js" */
import { toMs, wrong } from "./values.js";

/** @typedef {{kind: string, alias?: string, timeout_ms?: number, max_attempts?: number} & Record<string, unknown>} Declaration */
/** @typedef {(value: any, key: string) => unknown} Read */

export const NAME = /^\w[\w.-]{0,127}$/;
export const NAME_RULE = "a name of 1 to 128 characters of A-Z a-z 0-9 _ . -, the first a letter, a digit or _";
export const ATTEMPTS_MAX = 1_000;
export const DAY_MS = 86_400_000;
const JITTER_PERCENT_DEFAULT = 20;

/** @type {(pattern: RegExp, expected: string) => Read} */
const text = (pattern, expected) => (value, key) => {
  if (typeof value === "string" && pattern.test(value)) return value;
  throw wrong(key, expected, value);
};

/** @type {(read: Read) => Read} */
const list = (read) => (value, key) => {
  if (!Array.isArray(value)) throw wrong(key, "an array of strings", value);
  return value.map((entry) => read(entry, key));
};

/** @type {Read} */
function flag(value, key) {
  if (typeof value !== "boolean") throw wrong(key, "true or false", value);
  return value;
}

/** @type {Read} */
function timeout(value, key) {
  const ms = toMs(value, key);
  if (ms < 1 || ms > DAY_MS) throw wrong(key, "1ms to 24h", value);
  return ms;
}

/** @type {Read} */
function attempts(value, key) {
  if (Number.isInteger(value) && value >= 1 && value <= ATTEMPTS_MAX) return value;
  throw wrong(key, `a whole number from 1 to ${ATTEMPTS_MAX}`, value);
}

/** @type {Read} */
function memory(value, key) {
  const [, count, unit] = /^(\d+)\s*([KMG])iB\s*$/.exec(value) ?? [];
  const bytes = Number(count) * 1024 ** ("KMG".indexOf(unit) + 1);
  if (bytes >= 2 ** 16 && bytes <= 2 ** 32) return bytes;
  throw wrong(key, 'a size from 64KiB to 4GiB, such as "64MiB"', value);
}

/** @type {Read} */
function backoff(value, key) {
  const form = typeof value === "string" ? value.trim() : "";
  if (form === "none") return { base_ms: 0, max_ms: 0, jitter: 0 };
  const match = /^exp\s*\(([^,]+),([^,]+)(?:,\s*(\d+)\s*%\s*)?\)$/.exec(form) ?? /^fixed\s*\(([^,]+)\)$/.exec(form);
  if (!match) throw wrong(key, '"exp(15s, 1h)", "exp(15s, 1h, 10%)", "fixed(30s)" or "none"', value);
  const [, first, longest = first, percent = JITTER_PERCENT_DEFAULT] = match;
  const [base_ms, max_ms, jitter] = [toMs(first, key), toMs(longest, key), Number(percent) / 100];
  if (base_ms > max_ms) throw wrong(key, "a first wait that is not longer than the longest", value);
  if (max_ms > 366 * DAY_MS) throw wrong(key, "a wait of at most 366d", value);
  if (jitter > 1) throw wrong(key, "a jitter of 0% to 100%", value);
  return { base_ms, max_ms, jitter };
}

/** @type {Read} */
function payload(value, key) {
  if (value === "bytes" || typeof value === "function" || value?.["~standard"]) return undefined;
  throw wrong(key, '"bytes", a function, or a Standard Schema such as those of zod and valibot', value);
}

const name = text(NAME, NAME_RULE);
const target = text(/^https?:\/\/[\w.:*[\]-]+$/, 'scheme, host and port, such as "https://*.example.com"');
const kinds = text(/^\*$|^\w[\w.-]{0,127}\*?$/, 'a kind, or the beginning of kinds such as "mail_*"');
const cron = text(
  /^(?=[\w */,#+@:.?()=-]+$)(.*[@(].*|every .+| *(\S+ +){4,7}\S+ *)$/,
  'an expression such as "0 2 * * *", "@daily" or "@every 30s"',
);

/**
 * For each setting: its key in the section, and its check.
 * @type {Record<keyof Settings, [string, Read]>}
 */
const SETTINGS = {
  payload: ["payload", payload],
  alias: ["alias", name],
  timeout: ["timeout_ms", timeout],
  maxAttempts: ["max_attempts", attempts],
  backoff: ["backoff", backoff],
  keepResults: ["keep_results", (value, key) => flag(value, key) || undefined],
  steps: ["steps", (value, key) => flag(value, key) || undefined],
  memory: ["memory_bytes", memory],
  http: ["http", list(target)],
  env: ["env", list(name)],
  secrets: ["secrets", list(name)],
  enqueue: ["enqueue", list(kinds)],
  state: ["state", flag],
  sql: ["sql", text(/^(read|autocommit|write)$/, '"read", "autocommit" or "write"')],
  cron: ["cron", cron],
  tz: ["tz", text(/^[\w/+-]+$/, 'a time zone such as "Europe/Berlin"')],
};

/**
 * Throws one error with all that is wrong.
 * @type {(kind: string, settings: Settings) => Declaration}
 */
export function declare(kind, settings) {
  name(kind, "the kind of a handler");
  if (typeof settings !== "object" || settings === null) throw wrong(`settings of ${kind}`, "an object", settings);
  /** @type {Declaration} */
  const declaration = { kind };
  const problems = [];
  for (const [key, value] of Object.entries(settings)) {
    try {
      if (!Object.hasOwn(SETTINGS, key)) throw wrong("unknown setting", Object.keys(SETTINGS).join(", "), key);
      const [field, read] = SETTINGS[/** @type {keyof Settings} */ (key)];
      if (value !== undefined) declaration[field] = read(value, key);
    } catch (/** @type {any} */ error) {
      problems.push(error.message);
    }
  }
  if (settings.tz !== undefined && settings.cron === undefined) {
    problems.push("tz is the time zone of cron, which is not set");
  }
  if (settings.alias === kind) {
    problems.push("alias is the old name of a renamed kind, so it must differ from the kind");
  }
  if (settings.steps && settings.state) problems.push("a handler with steps has no state: call a child job that has");
  if (problems.length > 0) throw new TypeError(`invalid settings of the handler ${kind}:\n- ${problems.join("\n- ")}`);
  return declaration;
}
