// Reads the date patterns of a locale from Node.js, by formatting samples with each set of options.
/** @import { Dates, Options, Zones } from "../guest/intl/tables.js" */
import { BEFORE_CHRIST, DATE, FIELDS, FIRST_PIECE, GLUE, LISTED, patternKey } from "../guest/intl/tables.js";
import { indexIn, zoneNamer } from "./zones.js";

/** Sample `n` has the hour `n`, the month `n % 12` and the weekday `n % 7`. Its numbers are small, to show padding. */
const SAMPLES = Array.from({ length: 24 }, (_, n) => {
  const date = new Date(Date.UTC(2005, n % 12, 1, n, 4, 5));
  return date.setUTCDate(1 + ((n + 7 - date.getUTCDay()) % 7));
});
SAMPLES[BEFORE_CHRIST] = Date.UTC(-1000, 0);
const IN_FIRST_WEEK_OF_2008 = Date.UTC(2007, 11, 31);

/** @type {(locale: string, zones: Zones) => Dates | null} Null if the calendar isn't the Gregorian. */
export function dateTable(locale, zones) {
  const formatOf = (/** @type {Options} */ options) => new Intl.DateTimeFormat(locale, { ...options, timeZone: "UTC" });
  if (formatOf({}).resolvedOptions().calendar !== "gregory") return null;
  const digits = Array.from({ length: 10 }, (_, digit) => digit.toLocaleString(locale));
  const pool = new Map();
  /** @type {Dates["patterns"]} */
  const patterns = {};
  for (const options of optionSets()) {
    const format = formatOf(options);
    // A few patterns have the year of the week, on which `formatToParts` aborts Node.js.
    if (format.format(IN_FIRST_WEEK_OF_2008).includes(digits[0] + digits[8])) continue;
    patterns[patternKey(options)] = patternOf(format, pool);
  }
  const zoneNames = zoneNamesOf(locale, zones, pool);
  /** @type {(hour12?: boolean) => string | undefined} */
  const cycle = (hour12) => formatOf({ hour: "numeric", hour12 }).resolvedOptions().hourCycle;
  const hourCycles = { usual: cycle(), twelve: cycle(true), twentyFour: cycle(false) };
  const space = new Date(0).toLocaleTimeString("en").includes("\u202f") ? "\u202f" : " ";
  return { pool: [...pool.keys()], patterns, zoneNames, hourCycles, digits, space };
}

function optionSets() {
  const time = ["hour", "minute", "second", "hourCycle", "timeZoneName"];
  return [
    ...combinations(DATE),
    ...combinations(["weekday", ...time]),
    ...combinations(["dateStyle", "timeStyle", "hourCycle"]),
    ...combinations(time, { fractionalSecondDigits: 3 }).filter((options) => options.minute && options.second),
    ...combinations(["weekday", "month"], GLUE),
  ].filter((options) => Boolean(options.hourCycle) === Boolean(options.hour ?? options.timeStyle));
}

/** @type {(names: string[], fixed?: Options) => Options[]} */
function combinations([name, ...rest], fixed = {}) {
  if (!name) return [fixed];
  return [undefined, ...FIELDS[name]].flatMap((value) => combinations(rest, { ...fixed, [name]: value }));
}

/** @type {(format: Intl.DateTimeFormat, pool: Map<string, number>) => string} */
function patternOf(format, pool) {
  const samples = SAMPLES.map((time) => format.formatToParts(time));
  /** @type {Options} */
  const resolved = { ...format.resolvedOptions() };
  const pieces = samples[0].map(({ type, value }, at) => {
    if (type === "literal") return value;
    const texts = samples.map((parts) => parts[at].value);
    const n = LISTED.includes(type) ? indexIn(pool, texts.join("|")) : [...value].length;
    return `{${type},${n},${resolved[type] ?? ""}}`;
  });
  return String.fromCharCode(...pieces.map((piece) => FIRST_PIECE + indexIn(pool, piece)));
}

/** @type {(locale: string, zones: Zones, pool: Map<string, number>) => Dates["zoneNames"]} */
function zoneNamesOf(locale, zones, pool) {
  const entries = Object.entries(zones.byId).map(([id, { samples }]) => {
    const namers = FIELDS.timeZoneName.map((style) => zoneNamer(locale, id, style));
    return [id, samples.map((second) => indexIn(pool, namers.map((nameAt) => nameAt(second)).join("|")))];
  });
  return Object.fromEntries(entries);
}
