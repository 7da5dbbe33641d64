// Reads time zones and date patterns from the ICU of Node.js, for guest/intl/dates.js.
import { DATE, FIELDS, GLUE, keyOf, NAMED, stamp } from "../guest/intl/fields.js";

/** @type {(days: number) => number[]} Seconds from 1840 to 2100. */
const every = (days) => Array.from({ length: 95_400 / days }, (_, at) => (at * days - 47_482) * 86_400);
/** @type {(get: (second: number) => unknown, points: number[]) => number[]} When a value changes, by bisection. */
function changes(get, points) {
  const values = points.map(get);
  const spans = points.flatMap((to, at) => (at > 0 && values[at] !== values[at - 1] ? [[points[at - 1], to]] : []));
  return spans.flatMap(([from, to]) => (to - from === 1 ? to : changes(get, [from, Math.floor((from + to) / 2), to])));
}

/** @type {(locale: string, timeZone: string, timeZoneName: any) => (second: number) => string} */
function namer(locale, timeZone, timeZoneName) {
  const format = new Intl.DateTimeFormat(locale, { timeZone, timeZoneName, second: "numeric" });
  return (second) => `${format.formatToParts(second * 1000).find(({ type }) => type === "timeZoneName")?.value}`;
}

/** In milliseconds. `getTimezoneOffset` would drop the seconds. */
const offset = (/** @type {Date} */ date) => Date.parse(`${date.toString().slice(4, 24)} UTC`) - date.getTime();
/** A zone has states, each with an offset and a sample time. A period is a `stamp` and the index of a state. */
export function zoneData(/** @type {string} */ aliases) {
  const all = [...Intl.supportedValuesOf("timeZone"), ...JSON.parse(aliases)];
  const ids = all.map((timeZone) => new Intl.DateTimeFormat("en", { timeZone }).resolvedOptions().timeZone);
  const [before, weeks, years] = [process.env.TZ, every(6), every(360)];
  const zones = [...new Set(ids)].map((id) => {
    process.env.TZ = id; // Date is several times faster than Intl.
    const shifts = changes((second) => new Date(second * 1000).getTimezoneOffset(), weeks);
    const name = namer("en", id, "long");
    const points = [...years, ...shifts.flatMap((second) => [second - 1, second])].sort((a, b) => a - b);
    const starts = [...new Set([years[0], ...shifts, ...changes(name, points)])].sort((a, b) => a - b);
    const labels = starts.map((second) => `${offset(new Date(second * 1000))} ${name(second)}`);
    const kinds = [...new Set(labels)];
    const periods = starts.map((second, at) => stamp(second) + kinds.indexOf(labels[at]).toString(36)).join("");
    return [id, { periods, states: kinds.map((kind) => [+kind.split(" ")[0], starts[labels.lastIndexOf(kind)]]) }];
  });
  before === undefined ? delete process.env.TZ : Object.assign(process.env, { TZ: before });
  return [all.map((name, at) => [name.toLowerCase(), ids[at]]), zones].map(Object.fromEntries);
}

/** @type {(names: string[], base?: object) => any[]} Each combination of these options. */
const combine = ([name, ...rest], base = {}) =>
  name ? [undefined, ...FIELDS[name]].flatMap((value) => combine(rest, { ...base, [name]: value })) : [base];
/** Sample `n` has the hour `n`, the month `n % 12` and the weekday `n % 7`. These are the days that it takes. */
const SAMPLES = [..."271653275421756431753276"].map((day, n) => Date.UTC(2005, n % 12, +day, n, 4, 5));

/** @type {(locale: string, zones: Record<string, { states: any[] }>) => unknown} A text is its index in `pool`. */
export function dateData(locale, zones) {
  const of = (options = {}) => new Intl.DateTimeFormat(locale, { ...options, timeZone: "UTC" });
  if (of().resolvedOptions().calendar !== "gregory") return null;
  const [pool, digits] = [new Map(), [...Array(10).keys()].map((digit) => digit.toLocaleString(locale))];
  const intern = (/** @type {string} */ text) => pool.get(text) ?? pool.set(text, pool.size).get(text);
  const time = ["hour", "minute", "second", "hourCycle", "timeZoneName"];
  const sets = [DATE, ["weekday", ...time], ["dateStyle", "timeStyle", "hourCycle"]].flatMap((names) => combine(names));
  sets.push(...combine(time, { fractionalSecondDigits: 3 }).filter((set) => set.minute && set.second));
  const [glues, patterns] = [combine(["weekday", "month"], GLUE), /** @type {Record<string, string>} */ ({})];
  for (const options of [...sets.filter((set) => !set.hourCycle === !(set.hour ?? set.timeStyle)), ...glues]) {
    const format = of(options);
    // A few patterns have the year of the week, on which `formatToParts` aborts Node.js.
    if (format.format(Date.UTC(2007, 11, 31)).includes(digits[0] + digits[8])) continue;
    const [samples, own] = [[...SAMPLES, -1e14].map(format.formatToParts, format), Object(format.resolvedOptions())];
    const parts = samples[0].map(({ type, value }, at) => {
      const names = NAMED.test(type) && samples.map((parts) => parts[at].value).join("|");
      return intern(type === "literal" ? value : `{${[type, names ? intern(names) : [...value].length, own[type]]}}`);
    });
    patterns[keyOf(options)] = String.fromCharCode(...parts.map((index) => index + 40));
  }
  const names = Object.entries(zones).map(([id, { states }]) => {
    const namers = FIELDS.timeZoneName.map((style) => namer(locale, id, style));
    return [id, states.map(([, second]) => intern(namers.map((name) => name(second)).join("|")))];
  });
  const cycles = [false, true, undefined].map((hour12) => of({ hour: "numeric", hour12 }).resolvedOptions().hourCycle);
  // Some versions of Node.js replace U+202F in `format`, but not in `formatToParts`.
  const space = new Date(0).toLocaleTimeString("en").slice(-3, -2);
  return { patterns, names: Object.fromEntries(names), cycles, digits, space, pool: [...pool.keys()] };
}
