// Intl.DateTimeFormat and the `toLocale…` methods of Date. They fill in the patterns that ICU chose during the build.
/** @import { Dates, Locale, Options, Zone, Zones } from "./tables.js" */
import { addClass, addMethods, refuseRanges, reusing } from "./define.js";
import { checkOptions, refuse } from "./locales.js";
import {
  BEFORE_CHRIST,
  DATE,
  FIELDS,
  FIRST_PIECE,
  GLUE,
  LAST_SECOND,
  LISTED,
  patternKey,
  STAMP_LENGTH,
  stamp,
} from "./tables.js";

/**
 * @typedef {{ type: string, option?: string, width: number, texts?: string[] }} Field A literal has one text.
 * @typedef {object} Caller
 * @property {Options} defaults Added to the options, if they have none of `unless`.
 * @property {string[]} unless
 * @property {string[]} rejects
 */

const CLOCK = ["hour", "minute", "second", "fractionalSecondDigits"];
const DAY = { year: "numeric", month: "numeric", day: "numeric" };
const TIME = { hour: "numeric", minute: "numeric", second: "numeric" };
const OPTIONS = [...Object.keys(FIELDS), "hour12", "timeZone", "calendar", "numberingSystem"];
/** @satisfies {Record<string, Caller>} */
const METHODS = {
  toLocaleString: { defaults: { ...DAY, ...TIME }, unless: ["weekday", "year", "month", "day", ...CLOCK], rejects: [] },
  toLocaleDateString: { defaults: DAY, unless: ["weekday", "year", "month", "day"], rejects: ["timeStyle"] },
  toLocaleTimeString: { defaults: TIME, unless: CLOCK, rejects: ["dateStyle"] },
};
const CONSTRUCTOR = { ...METHODS.toLocaleString, defaults: DAY };

/** @type {(zones: Zones, tables: Record<string, Dates | null>) => void} */
export function addDates(zones, tables) {
  /** @type {(caller: Caller) => (locale: Locale, options: Options) => Record<string, Function>} */
  const makerFor = (caller) => (locale, given) => {
    const table = tables[locale.id] ?? refuse(`the ${locale.calendar} calendar of "${locale.tag}"`);
    checkOptions(given, { ...FIELDS, calendar: [locale.calendar], numberingSystem: [locale.numberingSystem] });
    const options = withDefaults(pick(given, OPTIONS), caller);
    return formatter(zones, table, locale, { ...options, hourCycle: hourCycleOf(table, options) });
  };
  addClass("DateTimeFormat", ["format", "formatToParts", "resolvedOptions"], makerFor(CONSTRUCTOR));
  refuseRanges(Intl.DateTimeFormat);
  for (const [name, caller] of Object.entries(METHODS)) {
    const formatterOf = reusing(makerFor(caller));
    /** @type {(this: Date, tags: unknown, options?: Options) => string} */
    function toLocale(tags, options) {
      const time = Date.prototype.getTime.call(this);
      return Number.isNaN(time) ? "Invalid Date" : formatterOf(tags, options).format(time);
    }
    addMethods(Date, { [name]: toLocale });
  }
}

/** @type {(options: Options, names: string[]) => Options} Those that are defined. */
function pick(options, names) {
  return Object.fromEntries(names.filter((name) => options[name] !== undefined).map((name) => [name, options[name]]));
}

/** @type {(options: Options, caller: Caller) => Options} */
function withDefaults(options, { defaults, unless, rejects }) {
  if (options.dateStyle || options.timeStyle) {
    const clash = [...DATE, ...CLOCK, "timeZoneName", ...rejects].find((name) => options[name]);
    if (clash) throw new TypeError(`Invalid option: ${clash}. Use either the method's own styles, or single fields.`);
    return options;
  }
  return unless.some((name) => options[name]) ? options : { ...options, ...defaults };
}

/** @type {(table: Dates, options: Options) => unknown} */
function hourCycleOf({ hourCycles }, { hour, timeStyle, hour12, hourCycle }) {
  if (!hour && !timeStyle) return undefined;
  if (hour12 === undefined) return hourCycle ?? hourCycles.usual;
  return hour12 ? hourCycles.twelve : hourCycles.twentyFour;
}

/** @type {(table: Dates, options: Options) => string | undefined} */
function storedPattern({ patterns, pool }, options) {
  const key = patternKey({ ...options, fractionalSecondDigits: options.fractionalSecondDigits && 3 });
  return patterns[key]?.replace(/./gs, (piece) => pool[piece.charCodeAt(0) - FIRST_PIECE]);
}

/** @type {(table: Dates, options: Options) => string} Puts a date and a time into the pattern of `GLUE`. */
function joinedPattern(table, options) {
  const lacking = () => refuse("this combination of date options", "Add the fields between them, or `day`.");
  const stored = (/** @type {Options} */ wanted) => storedPattern(table, wanted) ?? lacking();
  if (!options.year && !options.month && !options.day) lacking();
  const date = stored(pick(options, DATE));
  let time = stored(pick(options, [...CLOCK, "hourCycle", "timeZoneName"]));
  // The pattern for a zone's name alone has the default date too.
  if (!CLOCK.some((name) => options[name])) time = time.match(/{timeZoneName.*?}/)?.[0] ?? lacking();
  const glue = { ...pick(options, ["weekday", "month"]), ...GLUE };
  const withDate = stored(glue).replace(stored(pick(glue, DATE)), date);
  const joined = withDate.replace(stored(pick(glue, CLOCK)), time);
  return joined.includes(date) && joined.includes(time) ? joined : lacking();
}

/** @type {(table: Dates, options: Options) => Field[]} */
function fieldsOf(table, options) {
  const pattern = storedPattern(table, options) ?? joinedPattern(table, options);
  return [...pattern.matchAll(/{(\w+),(\d+),(.+?)??}|[^{]+/g)].map(([text, type, n, option]) => {
    if (!type) return { type: "literal", width: 0, texts: [text] };
    if (LISTED.includes(type)) return { type, option, width: 0, texts: table.pool[Number(n)].split("|") };
    return { type, option, width: Number(type === "fractionalSecond" ? options.fractionalSecondDigits : n) };
  });
}

/** @type {(zone: Zone, second: number) => number} By bisection. */
function stateAt({ periods }, second) {
  const size = STAMP_LENGTH + 1;
  const wanted = stamp(second);
  let from = 0;
  let to = periods.length / size;
  while (to - from > 1) {
    const middle = Math.floor((from + to) / 2);
    if (periods.slice(middle * size, middle * size + STAMP_LENGTH) <= wanted) from = middle;
    else to = middle;
  }
  return Number.parseInt(periods[from * size + STAMP_LENGTH], 36);
}

/** @type {(date: Date) => Record<string, number>} For each type of field: its number, or the index in its `texts`. */
function valuesOf(date) {
  const year = date.getUTCFullYear();
  return {
    literal: 0,
    era: year > 0 ? 0 : BEFORE_CHRIST,
    year: year > 0 ? year : 1 - year,
    month: date.getUTCMonth(),
    day: date.getUTCDate(),
    weekday: date.getUTCDay(),
    dayPeriod: date.getUTCHours(),
    hour: date.getUTCHours(),
    minute: date.getUTCMinutes(),
    second: date.getUTCSeconds(),
    fractionalSecond: date.getUTCMilliseconds(),
  };
}

/** @type {(field: Field, value: number, digits: string[]) => string} */
function textOf({ type, width, texts }, value, digits) {
  if (texts) return texts[value];
  let text = `${value}`.padStart(width, "0");
  if (type === "year") text = width === 2 ? text.slice(-2) : `${value}`;
  if (type === "fractionalSecond") text = text.padStart(3, "0").slice(0, width);
  return digits[0] === "0" ? text : text.replace(/\d/g, (digit) => digits[Number(digit)]);
}

/** @type {(zones: Zones, table: Dates, locale: Locale, options: Options) => Record<string, Function>} */
function formatter(zones, table, locale, options) {
  const { timeZone: name = "UTC" } = options;
  const timeZone = zones.ids[`${name}`.toLowerCase()];
  const zone = zones.byId[timeZone];
  if (!zone) throw new RangeError(`Invalid time zone specified: ${name}. Use a name such as Europe/Berlin.`);
  const fields = fieldsOf(table, options);

  function textsAt(/** @type {Date | number} */ when = Date.now()) {
    const time = new Date(+when).getTime();
    const second = Math.floor(time / 1000);
    if (second > LAST_SECOND && timeZone !== "UTC") refuse("time zones from the year 2100", "Use UTC.");
    const state = stateAt(zone, second);
    const values = valuesOf(new Date(time + zone.offsets[state]));
    if (Number.isNaN(values.year)) throw new RangeError("Invalid time value");
    return fields.map((field) => {
      if (field.type !== "timeZoneName") return textOf(field, values[field.type], table.digits);
      const style = field.option ?? (options.timeStyle === "full" ? "long" : "short");
      const names = table.pool[table.zoneNames[timeZone][state]].split("|");
      return names[FIELDS.timeZoneName.indexOf(style)];
    });
  }
  return {
    format: (/** @type {Date} */ when) => textsAt(when).join("").replaceAll("\u202f", table.space),
    formatToParts: (/** @type {Date} */ when) => textsAt(when).map((value, at) => ({ type: fields[at].type, value })),
    resolvedOptions: () => resolved({ ...locale, timeZone }, options, fields),
  };
}

/** @type {(place: Options, options: Options, fields: Field[]) => Options} */
function resolved(place, options, fields) {
  const all = {
    ...place,
    ...Object.fromEntries(fields.map(({ type, option }) => [type, option])),
    ...pick(options, ["hourCycle", "fractionalSecondDigits", "dateStyle", "timeStyle"]),
    hour12: options.hourCycle && (options.hourCycle === "h11" || options.hourCycle === "h12"),
  };
  return pick(all, [
    "locale",
    "calendar",
    "numberingSystem",
    "timeZone",
    "hourCycle",
    "hour12",
    ...Object.keys(FIELDS),
  ]);
}
