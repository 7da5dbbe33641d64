// The object Intl, and the choice of a locale. It replaces the matcher of FormatJS, which falls back to other locales.
import { MISSING } from "./fields.js";

/** @type {Record<string, Record<string, string>>} By lower-case tag. Locales with the same `id` share their data. */
export const locales = Object.create(null);

/** @type {(what: string, remedy?: string) => never} */
export function refuse(what, remedy = "Use a package that has its own locale data.") {
  throw new RangeError(`the sandbox lacks ${what}. ${remedy}`);
}

export function localeOf(/** @type {unknown} */ tags = []) {
  const [tag = "en-US"] = [tags].flat().map(String);
  const remedy = /-u-/.test(tag) ? "Remove -u-…" : `Add it to package.json: "hourhand": { "locales": ["${tag}"] }`;
  return locales[tag === "default" ? "en-us" : tag.toLowerCase()] ?? refuse(`the locale "${tag}"`, remedy);
}

export function check(/** @type {any} */ options, /** @type {Record<string, unknown>} */ allowed) {
  const name = Object.keys(allowed).find((key) => options[key] && ![allowed[key]].flat().includes(options[key]));
  if (name) refuse(`the option ${name}: "${options[name]}"`, `Omit it, or use one of [${allowed[name]}].`);
}

/** @type {<T>(make: (tags: any, options: any) => T) => (tags: any, options?: any) => T} For calls in a loop. */
export function memoized(make, made = new Map()) {
  return (tags, options, key = options === undefined ? tags : `${tags}${JSON.stringify(options)}`) => {
    if (made.size > 20_000) made.clear();
    return made.get(key) ?? made.set(key, make(tags, options)).get(key);
  };
}

/** @type {(type: Function, name: string, call: (self: any, ...values: any[]) => unknown) => void} */
export function method({ prototype }, name, call) {
  prototype[name] = /** @param {unknown[]} values */ function (...values) {
    return call(this, values[0], values[1], values[2]);
  };
}

/** @type {(name: string, make: (tags: any, options: any) => object) => Function} Adds a class, with optional `new`. */
export function service(name, make) {
  function Service(/** @type {unknown} */ tags, options = {}) {
    return Object.setPrototypeOf(make(tags, options), (new.target ?? Service).prototype);
  }
  Reflect.set(Intl, name, Object.assign(Service, { supportedLocalesOf: getCanonicalLocales }));
  return memoized(Service);
}

const getCanonicalLocales = (/** @type {any} */ tags = []) => [...new Set([tags].flat().map((t) => localeOf(t).tag))];
export const match = (/** @type {string[]} */ [tag]) => tag.split("-")[0];
export const FilterLocales = (/** @type {unknown} */ _, /** @type {string[]} */ tags) => tags;
/** @type {(available: unknown, tags: string[], options: any, keys: unknown, data: any) => object} */
export function ResolveLocale(_available, tags, options, _keys, data) {
  const { id, locale, numberingSystem: nu } = localeOf(tags);
  check({ numberingSystem: options.nu }, { numberingSystem: [nu] });
  return { locale, nu, dataLocale: id, localeData: data[id] ?? refuse(`this format for the locale "${locale}"`) };
}

Object.assign(globalThis, { Intl: { getCanonicalLocales } });
for (const name of MISSING) service(name, () => refuse(`Intl.${name}`));
method(Intl.Locale, "getWeekInfo", () => refuse("Intl.Locale")); // Without it, luxon would assume ISO weeks.
for (const to of ["UpperCase", "LowerCase"]) {
  method(String, `toLocale${to}`, (s, tag) => (/^(az|el|lt|tr)\b/i.test(tag) ? refuse(`${tag} case`) : s[`to${to}`]()));
}
