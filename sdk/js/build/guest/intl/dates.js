// Intl.DateTimeFormat and the `toLocale…` methods of Date. They fill in the patterns that ICU chose during the build.
import { DATE, FIELDS, GLUE, keyOf, NAMED, stamp } from "./fields.js";
import { check, localeOf, memoized, method, refuse, service } from "./locales.js";

const CLOCK = ["hour", "minute", "second", "fractionalSecondDigits"];
const DAY = { year: "numeric", month: "numeric", day: "numeric" };
const TIME = { hour: "numeric", minute: "numeric", second: "numeric" };

export function addDates(/** @type {any[]} */ zones, /** @type {Record<string, any>} */ data) {
  service("DateTimeFormat", (tags, options) => formatter(zones, data, tags, completed(options, "", DAY)));
  for (const [kind, defaults] of Object.entries({ "": { ...DAY, ...TIME }, Date: DAY, Time: TIME })) {
    const of = memoized((tags, options) => formatter(zones, data, tags, completed(options, kind, defaults)));
    method(Date, `toLocale${kind}String`, (date, tags, set) => (+date < 9e15 ? of(tags, set).format(date) : `${date}`));
  }
}

/** @type {(options: any, kind: string, defaults: object) => object} Adds the default fields, as in ECMA-402. */
function completed(options = {}, kind, defaults) {
  const own = [kind === "Time" ? [] : [...DATE, "dateStyle"], kind === "Date" ? [] : [...CLOCK, "timeStyle"]].flat();
  const others = [...DATE, ...CLOCK, "timeZoneName", { Date: "timeStyle", Time: "dateStyle" }[kind] ?? ""];
  const clash = (options.dateStyle ?? options.timeStyle) && others.find((name) => options[name]);
  if (clash) throw new TypeError(`Invalid option: ${clash}. Use either the method's own styles, or single fields.`);
  return { ...options, ...(own.some((name) => name !== "era" && options[name]) ? {} : defaults) };
}

function patternOf(/** @type {any} */ { patterns, pool }, /** @type {any} */ options) {
  const find = (set = {}, /** @type {any} */ names = undefined) =>
    patterns[keyOf(set, names)]?.replace(/./gs, (/** @type {string} */ part) => pool[part.charCodeAt(0) - 40]);
  if (find(options)) return find(options);
  const date = (options.year ?? options.month ?? options.day) && find(options, DATE);
  const time = find(options, [...CLOCK, "hourCycle", "timeZoneName"]);
  if (!date || !time) refuse("this combination of date options", "Add the fields between them, or `day`.");
  const glue = { weekday: options.weekday, month: options.month, ...GLUE };
  const own = CLOCK.some((name) => options[name]) ? time : `${time.match(/{timeZoneName.*?}/)}`;
  return find(glue).replace(find(glue, DATE), date).replace(find(glue, CLOCK), own);
}

/** @type {(periods: string, wanted: string, half?: number) => number} The index of a zone's state, by bisection. */
function stateAt(periods, wanted, half = (periods.length >> 4) * 8) {
  if (half === 0) return Number.parseInt(periods[7], 36);
  return stateAt(periods.slice(half, half + 7) <= wanted ? periods.slice(half) : periods.slice(0, half), wanted);
}

/** @type {(zones: any[], all: Record<string, any>, tags: unknown, options: any) => Record<string, Function>} */
function formatter([ids, zones], all, tags, options) {
  const { id, locale, calendar, numberingSystem } = localeOf(tags);
  const { pool, names, cycles, digits, space } = all[id] ?? refuse(`the ${calendar} calendar of "${locale}"`);
  check(options, { ...FIELDS, hour12: [true, false], calendar, numberingSystem });
  const { timeZone: zone = "UTC", hour12, fractionalSecondDigits: decimals, dateStyle, timeStyle } = options;
  const timeZone = ids[`${zone}`.toLowerCase()];
  if (!zones[timeZone]) throw new RangeError(`Invalid time zone specified: ${zone}. Use a name such as Europe/Berlin.`);
  const hourCycle = (options.hour ?? timeStyle) && (cycles[+hour12] ?? options.hourCycle ?? cycles[2]);
  const pattern = patternOf(all[id], { ...options, hourCycle, fractionalSecondDigits: decimals && 3 });
  const fields = [...pattern.matchAll(/{(\w+),(\d+),(.*?)}|[^{]+/g)].map(([text, type = "literal", n, option]) => {
    return { type, option, width: +n, texts: n ? NAMED.test(type) && pool[+n].split("|") : [text] };
  });
  const fill = (/** @type {Date | number} */ when = Date.now(), ms = new Date(+when).getTime()) => {
    if (Number.isNaN(ms)) throw new RangeError("Invalid time value");
    if (ms > 4102444800e3 && timeZone !== "UTC") refuse("time zones from the year 2100", "Use UTC.");
    const state = stateAt(zones[timeZone].periods, stamp(Math.floor(ms / 1000)));
    const date = new Date(ms + zones[timeZone].states[state][0]);
    const [year, hour, month, day] = [date.getUTCFullYear(), date.getUTCHours(), date.getUTCMonth(), date.getUTCDate()];
    const [minute, second, weekday] = [date.getUTCMinutes(), date.getUTCSeconds(), date.getUTCDay()];
    const values = { literal: 0, era: year > 0 ? 0 : 24, month, day, weekday, hour, dayPeriod: hour, minute, second };
    return fields.map(({ type, width, texts, option }) => {
      if (texts) return texts[Reflect.get(values, type)];
      const style = option || (timeStyle === "full" ? "long" : "short");
      if (type === "timeZoneName") return pool[names[timeZone][state]].split("|")[FIELDS[type].indexOf(style)];
      let text = `${Reflect.get(values, type)}`.padStart(width, "0");
      if (type === "year") text = `0${year > 0 ? year : 1 - year}`.slice(width === 2 ? -2 : 1);
      if (type === "fractionalSecond") text = `${1000 + date.getUTCMilliseconds()}`.slice(1, 1 + decimals);
      return digits[0] === "0" ? text : text.replace(/\d/g, (digit) => digits[+digit]);
    });
  };
  const format = (/** @type {Date} */ when) => fill(when).join("").replaceAll("\u202f", space);
  const formatToParts = (/** @type {Date} */ when) => fill(when).map((value, at) => ({ type: fields[at].type, value }));
  const resolvedOptions = () => {
    const own = Object.keys(FIELDS).map((name) => [name, fields.find(({ type }) => type === name)?.option]);
    const first = { locale, calendar, numberingSystem, timeZone, hourCycle, hour12: hourCycle && hourCycle < "h2" };
    const last = { ...Object.fromEntries(own), fractionalSecondDigits: decimals, dateStyle, timeStyle, hourCycle };
    return Object.fromEntries(Object.entries({ ...first, ...last }).filter(([, value]) => (value ?? "") !== ""));
  };
  const formatRange = () => refuse("formatRange", "Format each end.");
  return { format, formatToParts, resolvedOptions, formatRange, formatRangeToParts: formatRange };
}
