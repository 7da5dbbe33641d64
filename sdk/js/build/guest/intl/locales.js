// The object Intl, the locales of a module, and refusals.
/** @import { Locale, Options } from "./tables.js" */
import { engine } from "../job.js";

const LOCALE_LACKS = `maximize minimize calendars collations hourCycles numberingSystems textInfo timeZones
  getCalendars getCollations getHourCycles getNumberingSystems getTextInfo getTimeZones`.split(/\s+/);
/** @type {Map<string, Locale>} By tag, in lower case. */
const locales = new Map();

// FormatJS looks for this when it is imported.
Object.assign(globalThis, { Intl: { getCanonicalLocales } });

export function addLocales(/** @type {Locale[]} */ all) {
  for (const locale of all) locales.set(locale.tag.toLowerCase(), locale);
  locales.set("default", localeOf());
  for (const name of LOCALE_LACKS) {
    Object.defineProperty(IntlLocale.prototype, name, { get: () => refuse(`${name} of Intl.Locale`) });
  }
  Object.assign(Intl, { Locale: IntlLocale });
}

/** @type {(what: string, remedy?: string) => never} */
export function refuse(what, remedy = "Use a package that has its own locale data.") {
  throw new RangeError(engine.logRefusal(`the sandbox lacks ${what}. ${remedy}`));
}

/** @type {(options: Options, allowed: Record<string, unknown[]>) => void} */
export function checkOptions(options, allowed) {
  for (const [name, values] of Object.entries(allowed)) {
    if (options[name] === undefined || values.includes(options[name])) continue;
    const remedy = values.length > 0 ? `Omit it, or use one of [${values}].` : "Omit it.";
    refuse(`the option ${name}: ${JSON.stringify(options[name])}`, remedy);
  }
}

/** Node.js has all locales, so it never gets to the later ones of a list. */
export function firstTag(/** @type {unknown} */ tags) {
  const tag = Array.isArray(tags) ? tags[0] : tags;
  return tag === undefined ? "en-US" : String(tag);
}

/** @type {(tags?: unknown) => Locale} */
export function localeOf(tags) {
  const tag = firstTag(tags);
  const locale = locales.get(tag.toLowerCase());
  if (locale) return locale;
  if (!/^[a-z]{2,3}(-[a-z\d]+)*$/i.test(tag)) throw new RangeError(`expected a locale such as "de-DE", got "${tag}"`);
  const remedy = /-u-/.test(tag) ? "Remove -u-…" : `Add it to package.json: "hourhand": { "locales": ["${tag}"] }`;
  return refuse(`the locale "${tag}"`, remedy);
}

export function getCanonicalLocales(/** @type {unknown} */ tags = []) {
  return [...new Set([tags].flat().map((tag) => localeOf(tag).tag))];
}

class IntlLocale {
  constructor(/** @type {unknown} */ tag, /** @type {Options} */ options = {}) {
    if (Object.keys(options).length > 0) refuse("the options of Intl.Locale", "Pass only a tag.");
    const locale = localeOf(String(tag));
    this.baseName = locale.tag;
    Object.assign(this, locale.subtags, { numeric: false });
  }

  get weekInfo() {
    return this.getWeekInfo();
  }

  getWeekInfo() {
    const { weekInfo } = localeOf(this.baseName);
    return { ...weekInfo, weekend: [...weekInfo.weekend] };
  }

  toString() {
    return this.baseName;
  }
}
