// The engine has no Intl. This makes a script with the parts and locales of it that a bundle mentions.
import { createHash } from "node:crypto";
import * as fs from "node:fs";
import { createRequire } from "node:module";
import { homedir } from "node:os";
import { fileURLToPath } from "node:url";
import { BuildError, findPackage, loadEsbuild } from "../tools.js";
import { dateData, zoneData } from "./dates.js";
import { collationData, currencyData, unknownTo } from "./text.js";

const PARTS = {
  // Not each `.normalize(x)`: many packages have a method of this name.
  unorm: /\.normalize\(\)|"NFK?[CD]"|localeCompare|\bCollator\b/,
  Collator: /localeCompare|\bCollator\b/,
  DateTimeFormat: /toLocale(Date|Time)?String\b(?!=)|toLocale["$]|\bDateTimeFormat\b/,
  PluralRules: /\b(PluralRules|RelativeTimeFormat)\b/,
  NumberFormat: /toLocaleString\b(?!=)|\b(Number|RelativeTime)Format\b/,
  RelativeTimeFormat: /\bRelativeTimeFormat\b/,
  ListFormat: /\bListFormat\b/,
};
const LOCALE_ARGUMENT = /(?:(?:toLocale\w*String|Intl\.\w+|setLocale)\(\[?|localeCompare\([^,;]*,)"([\w-]+)"/g;
const TAG = /^[a-z]{2,3}(-[a-z]{4})?(-[a-z]{2}|-\d{3})?$/i;
const WARM = '[1234.5, new Date(0)].toLocaleString("en", { style: "currency", currency: "USD" })';
const SOURCES = ["dates.js", "text.js", "../guest/intl/fields.js"];
const isLocale = (/** @type {string} */ tag) => TAG.test(tag) && Intl.NumberFormat.supportedLocalesOf(tag).length > 0;
const here = (/** @type {string} */ path) => fileURLToPath(new URL(path, import.meta.url));
const read = (/** @type {string} */ path) => fs.readFileSync(path, "utf8");

export async function intlScript(/** @type {string} */ bundle, /** @type {string} */ source) {
  const named = (fs.existsSync("package.json") ? JSON.parse(read("package.json")) : {}).hourhand?.locales ?? [];
  const expected = `package.json: expected hourhand.locales such as ["de-DE", "fr"], got ${JSON.stringify(named)}`;
  if (!Array.isArray(named) || !named.every(isLocale)) throw new BuildError(expected);
  if (/\.env\.TZ=[^=]/.test(bundle)) throw new BuildError("process.env.TZ has no effect: pass `timeZone` instead");
  const parts = Object.entries(PARTS).flatMap(([name, mention]) => (mention.test(bundle) ? [name] : []));
  if (parts.length === 0 && !/\bIntl\b|toLocale(Upp|Low)erCase/.test(bundle)) return "";
  const written = [...bundle.matchAll(LOCALE_ARGUMENT)].map((found) => found[1]).filter(isLocale);
  const all = Intl.getCanonicalLocales(["en-US", "en", ...named, ...written]).map((tag) => {
    const { locale, numberingSystem, calendar } = new Intl.DateTimeFormat(tag).resolvedOptions();
    return { id: locale === "en-US" ? "en" : locale, tag, locale, numberingSystem, calendar };
  });
  const contents = `"use strict"; import { locales } from "./locales.js"; import * as text from "./text.js";
    import { addNumbers, snap } from "./numbers.js"; import { addDates } from "./dates.js";
    for (const locale of ${JSON.stringify(all)}) locales[locale.tag.toLowerCase()] = locale;
    ${parts.map((part) => codeOf(part, [...new Set(all.map(({ id }) => id))], source)).join(";")}; ${WARM}`;
  const options = { stdin: { contents, resolveDir: here("../guest/intl") }, bundle: true, minify: true };
  const alias = { "@formatjs/intl-localematcher": here("../guest/intl/locales.js") };
  return (await loadEsbuild(source).build({ ...options, alias, charset: "utf8", write: false })).outputFiles[0].text;
}

/** @type {(part: string, ids: string[], source: string) => string} The code that installs a part, with its data. */
function codeOf(part, ids, source) {
  const each = (/** @type {(id: string) => any} */ make, to = "", all = ids.map((id) => cached(make, id))) =>
    all.map((json, n) => (n && json === all[0] ? `get "${ids[n]}"() {return this.en}` : `"${ids[n]}":${to}(${json})`));
  if (part === "Collator") return `text.addCollator({${each(collationData)}}); "a".localeCompare("é")`;
  const zones = part === "DateTimeFormat" && cached(zoneData, read(here("zone-aliases.json")));
  if (zones) return `addDates(${zones}, {${each((id) => dateData(id, JSON.parse(zones)[1]))}})`;
  const { directory, version } = findPackage(part === "unorm" ? part : `@formatjs/intl-${part.toLowerCase()}`, source);
  const load = `import * as ${part} from ${JSON.stringify(directory)};`;
  const unknown = part === "unorm" && cached(() => unknownTo(createRequire(source)(directory)).join(""), version);
  if (unknown) return `${load} text.addNormalize(unorm, ${unknown})`;
  const data = ids.map((id) => {
    const { language, script, baseName } = new Intl.Locale(id).maximize();
    const files = [id, baseName, `${language}-${script}`, language].map((tag) => `${directory}/locale-data/${tag}.js`);
    return files.filter(fs.existsSync).map((file) => read(file).replace(/("locale": ?)".*?"/, `$1"${id}"`))[0];
  });
  if (part === "NumberFormat") data.push(`addNumbers(Intl.${part}, {${each(currencyData, "new Map")}})`);
  if (part === "RelativeTimeFormat") data.push(`snap(Intl.${part}, "format"); snap(Intl.${part}, "formatToParts")`);
  return `${load} [Intl.${part}] = Object.values(${part}); ${data.join(";")}`;
}

/** @type {(make: (id: string) => unknown, id?: string) => string} Data as JSON, made once for each Node.js. */
function cached(make, id = "") {
  const key = [make, id, process.version, process.versions.icu, process.versions.tz, SOURCES.map(here).map(read)];
  const directory = `${process.env.XDG_CACHE_HOME || `${homedir()}/.cache`}/hourhand/intl`;
  const path = `${directory}/${createHash("sha256").update(`${key}`).digest("hex").slice(0, 16)}.json`;
  if (fs.existsSync(path)) return read(path);
  const json = JSON.stringify(make(id));
  try {
    fs.mkdirSync(directory, { recursive: true, mode: 0o700 });
    fs.writeFileSync(`${path}.${process.pid}`, json);
    fs.renameSync(`${path}.${process.pid}`, path);
  } catch {} // A cache can be read-only.
  return json;
}
