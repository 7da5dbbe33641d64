// What the build and the engine share about Intl: options, and the keys of patterns and time zones.

export const MISSING = ["DisplayNames", "DurationFormat", "Locale", "Segmenter", "supportedValuesOf"];
const [TEXT, NUMBER] = ["narrow short long".split(" "), ["numeric", "2-digit"]];
const STYLE = ["full", "long", "medium", "short"];
/** @type {Record<string, unknown[]>} */
export const FIELDS = {
  ...{ hourCycle: ["h11", "h12", "h23", "h24"], weekday: TEXT, era: TEXT, year: NUMBER, month: [...NUMBER, ...TEXT] },
  ...{ day: NUMBER, dayPeriod: [], hour: NUMBER, minute: NUMBER, second: NUMBER, fractionalSecondDigits: [1, 2, 3] },
  ...{ timeZoneName: ["short", "long", "shortOffset", "longOffset"], dateStyle: STYLE, timeStyle: STYLE },
};
export const DATE = ["weekday", "era", "year", "month", "day"];
/** A pattern has `{TYPE,N,OPTION}`. For these types, N is the index of a list of names. For the others, it is a width. */
export const NAMED = /^era|month|weekday|hour|dayPeriod/;
/** The pattern of these options shows how a date and a time are joined. */
export const GLUE = { day: "numeric", minute: "numeric" };
export const keyOf = (/** @type {any} */ options, names = Object.keys(FIELDS), all = Object.keys(FIELDS)) =>
  all.reduce((key, name) => key * 6 + FIELDS[name].indexOf(names.includes(name) && options[name]) + 1, 0).toString(36);
/** Seven characters that sort as the times do. */
export const stamp = (/** @type {number} */ second) => Math.max(second + 1e10, 3e9).toString(36);
