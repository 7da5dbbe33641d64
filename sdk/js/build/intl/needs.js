// Finds the parts of Intl, the locales and the packages that a minified bundle needs.
import { existsSync, readFileSync } from "node:fs";
import { BuildError, findPackage } from "../tools.js";

/** In the order of their installation. A part is also needed by those that use it. */
const MENTIONS = {
  // Not each `.normalize(x)`: many packages have a method of this name.
  normalize: /\.normalize\(\)|"NFK?[CD]"|localeCompare|\bCollator\b/,
  cases: /toLocale(Upp|Low)erCase/,
  Collator: /localeCompare|\bCollator\b/,
  DateTimeFormat: /toLocale(Date|Time)?String\b(?!=)|toLocale["$]|\bDateTimeFormat\b/,
  PluralRules: /\b(PluralRules|RelativeTimeFormat)\b/,
  NumberFormat: /toLocaleString\b(?!=)|\b(Number|RelativeTime)Format\b/,
  RelativeTimeFormat: /\bRelativeTimeFormat\b/,
  ListFormat: /\bListFormat\b/,
};
/** By part, as in a new project. The build relies on their insides, so another major version won't do. */
const PACKAGES = {
  ListFormat: { name: "@formatjs/intl-listformat", version: "9.1.3" },
  NumberFormat: { name: "@formatjs/intl-numberformat", version: "10.2.1" },
  PluralRules: { name: "@formatjs/intl-pluralrules", version: "7.2.1" },
  RelativeTimeFormat: { name: "@formatjs/intl-relativetimeformat", version: "13.0.5" },
  normalize: { name: "unorm", version: "1.6.0" },
};
const LOCALE_ARGUMENT = /(?:(?:toLocale\w*String|Intl\.\w+|setLocale)\(\[?|localeCompare\([^,;]*,)"([\w-]+)"/g;
const TAG = /^[a-z]{2,3}(-[a-z]{4})?(-[a-z]{2}|-\d{3})?$/i;

const isLocale = (/** @type {string} */ tag) => TAG.test(tag) && Intl.NumberFormat.supportedLocalesOf(tag).length > 0;

export function neededParts(/** @type {string} */ bundle) {
  return Object.entries(MENTIONS).flatMap(([part, mention]) => (mention.test(bundle) ? [part] : []));
}

export function neededTags(/** @type {string} */ bundle) {
  // `trim` drops a byte order mark, which npm accepts.
  const project = existsSync("package.json") ? JSON.parse(readFileSync("package.json", "utf8").trim()) : {};
  const listed = project.hourhand?.locales ?? [];
  if (!Array.isArray(listed) || !listed.every(isLocale)) {
    const got = JSON.stringify(listed);
    throw new BuildError(`package.json: expected hourhand.locales such as ["de-DE", "fr"], got ${got}`);
  }
  const written = [...bundle.matchAll(LOCALE_ARGUMENT)].map((found) => found[1]).filter(isLocale);
  return Intl.getCanonicalLocales(["en-US", "en", ...listed, ...written]);
}

/** @type {(parts: string[], source: string) => Record<string, { directory: string, version: string }>} By part. */
export function neededPackages(parts, source) {
  const needed = Object.entries(PACKAGES).filter(([part]) => parts.includes(part));
  if (needed.every(([, wanted]) => isUsable(wanted, source))) {
    return Object.fromEntries(needed.map(([part, { name }]) => [part, findPackage(name, source)]));
  }
  const lacking = Object.values(PACKAGES).filter((wanted) => !isUsable(wanted, source));
  throw new BuildError(
    "the handler or one of its packages mentions Intl, toLocaleString, localeCompare or normalize. For these, run:\n" +
      `  npm install -D -E ${lacking.map(({ name, version }) => `${name}@${version}`).join(" ")}`,
  );
}

/** @type {(wanted: { name: string, version: string }, source: string) => boolean} */
function isUsable({ name, version }, source) {
  try {
    return findPackage(name, source).version.split(".")[0] === version.split(".")[0];
  } catch {
    return false;
  }
}
