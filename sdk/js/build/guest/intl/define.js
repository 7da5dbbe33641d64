// Adds classes to Intl, and methods to built-in types.
/** @import { Locale, Options } from "./tables.js" */
import { getCanonicalLocales, localeOf, refuse } from "./locales.js";

const MOST_REMEMBERED = 20_000;

/** @type {(type: Function, methods: Record<string, Function>) => void} They aren't enumerable. */
export function addMethods(type, methods) {
  for (const [name, value] of Object.entries(methods)) {
    Object.defineProperty(type.prototype, name, { value, writable: true, configurable: true });
  }
}

/**
 * Adds a class that also works without `new`. As in ECMA-402, `format` and `compare` are bound to their instance.
 * @param {string} name
 * @param {string[]} methods
 * @param {(locale: Locale, options: Options) => Record<string, Function>} make Returns the methods of one instance.
 */
export function addClass(name, methods, make) {
  const instances = new WeakMap();
  function Class(/** @type {unknown} */ tags, options = {}) {
    const instance = Object.create((new.target ?? Class).prototype);
    instances.set(instance, make(localeOf(tags), options));
    return instance;
  }
  for (const method of methods) {
    /** @this {object} */
    function get() {
      return instances.get(this)?.[method];
    }
    /** @this {object} */
    function call(/** @type {unknown} */ value) {
      return instances.get(this)[method](value);
    }
    if (method === "format" || method === "compare")
      Object.defineProperty(Class.prototype, method, { get, configurable: true });
    else addMethods(Class, { [method]: call });
  }
  Object.defineProperty(Class.prototype, Symbol.toStringTag, { value: `Intl.${name}` });
  Object.assign(Intl, { [name]: Object.assign(Class, { supportedLocalesOf: getCanonicalLocales }) });
}

export function refuseRanges(/** @type {Function} */ type) {
  const formatRange = () => refuse("formatRange", "Format each end.");
  addMethods(type, { formatRange, formatRangeToParts: formatRange });
}

/** @type {<T>(made: Map<string, T>, key: string, value: T) => T} */
export function remember(made, key, value) {
  if (made.size >= MOST_REMEMBERED) made.clear();
  made.set(key, value);
  return value;
}

/**
 * Keeps the formatters that a method such as `toLocaleString` makes, for calls in a loop.
 * @type {<T>(make: (locale: Locale, options: Options) => T) => (tags: unknown, options?: Options) => T}
 */
export function reusing(make) {
  const made = new Map();
  return (tags, options) => {
    const locale = localeOf(tags);
    if (options === undefined) return made.get(locale.tag) ?? remember(made, locale.tag, make(locale, {}));
    // JSON doesn't show inherited options.
    if (Object.getPrototypeOf(options) !== Object.prototype) return make(locale, options);
    const key = locale.tag + JSON.stringify(options);
    return made.get(key) ?? remember(made, key, make(locale, options));
  };
}
