// The formats of the tables that ../../intl reads from Node.js during the build, and that the files here use in a job.

/**
 * @typedef {Record<string, unknown>} Options
 *
 * @typedef {object} Locale
 * @property {string} tag As the project names it, in canonical form.
 * @property {string} locale What `resolvedOptions` reports.
 * @property {string} id Its key in the other tables.
 * @property {string} calendar
 * @property {string} numberingSystem
 * @property {{ language: string, script?: string, region?: string }} subtags
 * @property {{ weekend: number[] }} weekInfo
 *
 * @typedef {object} Zone It changes between a few states, such as summer time. Each has one offset and one name.
 * @property {number[]} offsets For each state, in milliseconds.
 * @property {number[]} samples For each state, a second at which it holds.
 * @property {string} periods Sorted records: the `stamp` of a change, then the new state as one digit in base 36.
 *
 * @typedef {object} Zones
 * @property {Record<string, string>} ids By each name of a zone, in lower case.
 * @property {Record<string, Zone>} byId
 *
 * @typedef {object} Dates
 * A pattern is text with fields `{TYPE,N,OPTION}`. TYPE is as in `formatToParts`, and OPTION as in `resolvedOptions`.
 * For the types in `LISTED`, N is the index in `pool` of a list with the text of each value. For others, N is a width.
 * @property {string[]} pool Pieces of patterns, and lists whose items are separated by `|`.
 * @property {Record<string, string>} patterns By `patternKey`. Each character is `FIRST_PIECE` plus an index in `pool`.
 * @property {Record<string, number[]>} zoneNames By zone and state: a list in the order of `FIELDS.timeZoneName`.
 * @property {{ usual?: string, twelve?: string, twentyFour?: string }} hourCycles The option `hour12` chooses one.
 * @property {string[]} digits
 * @property {string} space What `format` has where `formatToParts` has U+202F. It depends on the version of Node.js.
 *
 * @typedef {object} Money
 * @property {Record<string, number | undefined>} digits The fraction digits of each currency.
 * @property {boolean} digitsInAllNotations Later versions of Node.js use `digits` only in the standard notation.
 * @property {string[]} compactSigns The values of `currencySign` for which FormatJS lays out compact money rightly.
 * @property {string[]} tightSigns Those for which no space separates the currency from NaN and ∞.
 *
 * @typedef {object} Collation
 * @property {string} order Sorted characters. One of `STEPS` says how a character differs from the one before it.
 * Those before the first letter are ignored, or count only as accents.
 * @property {Record<string, { letters: string, accented: boolean }>} expansions Such as "ß", which sorts as "ss".
 */

/** Characters for private use, which the order leaves out. */
export const STEPS = { letter: "\ue000", accent: "\ue001", case: "\ue002" };

const WORD = ["narrow", "short", "long"];
const NUMBER = ["numeric", "2-digit"];
const STYLE = ["full", "long", "medium", "short"];
/** @type {Record<string, unknown[]>} The options that choose a pattern, in the order of `resolvedOptions`. */
export const FIELDS = {
  hourCycle: ["h11", "h12", "h23", "h24"],
  weekday: WORD,
  era: WORD,
  year: NUMBER,
  month: [...NUMBER, ...WORD],
  day: NUMBER,
  dayPeriod: [],
  hour: NUMBER,
  minute: NUMBER,
  second: NUMBER,
  fractionalSecondDigits: [1, 2, 3],
  timeZoneName: ["short", "long", "shortOffset", "longOffset"],
  dateStyle: STYLE,
  timeStyle: STYLE,
};
export const DATE = ["weekday", "era", "year", "month", "day"];
export const LISTED = ["era", "month", "weekday", "hour", "dayPeriod"];
/** The item of a list of eras for the years before 1. */
export const BEFORE_CHRIST = 24;
/** Lower characters need escapes in JSON. */
export const FIRST_PIECE = 40;
/** There are too many pairs of a date and a time. The patterns with these options show how the two are joined. */
export const GLUE = { day: "numeric", minute: "numeric" };

/** A number with one digit for each of `FIELDS`. */
export function patternKey(/** @type {Options} */ options) {
  let key = 0;
  for (const [name, values] of Object.entries(FIELDS))
    key = key * (values.length + 1) + values.indexOf(options[name]) + 1;
  return key.toString(36);
}

/** The seconds that a `Zone` covers. No zone has changed before the first. */
export const FIRST_SECOND = Date.UTC(1840, 0) / 1000;
export const LAST_SECOND = Date.UTC(2100, 0) / 1000;
export const STAMP_LENGTH = 7;

/** Text that sorts as the times do. */
export function stamp(/** @type {number} */ second) {
  return Math.max(second - FIRST_SECOND, 0)
    .toString(36)
    .padStart(STAMP_LENGTH, "0");
}
