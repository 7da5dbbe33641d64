// Takes the place of @formatjs/intl-localematcher, which falls back to other locales.
import { checkOptions, localeOf, refuse } from "./locales.js";

/** @type {(tags: string[]) => string} NumberFormat finds the plural rules of a language with this. */
export const match = ([tag]) => tag.split("-")[0];

/** @type {(available: unknown, tags: string[]) => string[]} `getCanonicalLocales` has refused all others. */
export const FilterLocales = (_available, tags) => tags;

/** @type {(available: unknown, tags: string[], options: { nu?: string }, keys: unknown, data: Record<string, object>) => object} */
export function ResolveLocale(_available, tags, options, _keys, data) {
  const { id, locale, numberingSystem } = localeOf(tags);
  checkOptions({ numberingSystem: options.nu }, { numberingSystem: [numberingSystem] });
  const localeData = data[id] ?? refuse(`this format for the locale "${locale}"`);
  return { locale, nu: numberingSystem, dataLocale: id, localeData };
}
