// The engine has no Intl. This makes a script of ../guest/intl, with the parts and tables that a bundle needs.
/** @import { Locale } from "../guest/intl/tables.js" */
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { fileURLToPath } from "node:url";
import { runInNewContext } from "node:vm";
import { loadEsbuild } from "../tools.js";
import { cached } from "./cache.js";
import { dateTable } from "./dates.js";
import { correctSymbols, moneyTable } from "./money.js";
import { neededPackages, neededParts, neededTags } from "./needs.js";
import { collationTable, unknownTo } from "./text.js";
import { zoneTable } from "./zones.js";

const GUEST = fileURLToPath(new URL("../guest/intl", import.meta.url));

/**
 * The code that installs each part. A first call during the build saves each job the work of it.
 * @type {Record<string, (ids: string[], directory: string) => string>} `directory` is that of the part's package.
 */
const INSTALLERS = {
  normalize: (_ids, directory) => `
    import unorm from ${JSON.stringify(directory)};
    import { addNormalize } from "./text.js";
    addNormalize(unorm, ${JSON.stringify(unknownTo(createRequire(import.meta.url)(directory)))});`,
  cases: () => `import { addCases } from "./text.js"; addCases();`,
  Collator: (ids) => `
    import { addCollator } from "./collator.js";
    addCollator(${tablesCode("collation", ids, collationTable)});
    "a".localeCompare("é");`,
  DateTimeFormat(ids) {
    const zones = cached(["zones"], () => JSON.stringify(zoneTable()));
    return `
      import { addDates } from "./dates.js";
      addDates(${valueCode(zones)}, ${tablesCode("dates", ids, (id) => dateTable(id, JSON.parse(zones)))});
      new Date(0).toLocaleString();`;
  },
  PluralRules: (ids, directory) => `
    import { PluralRules } from ${JSON.stringify(directory)};
    import { correctPlurals } from "./numbers.js";
    Intl.PluralRules = PluralRules;
    ${ids.map((id) => localeScript(id, directory)).join(";")};
    correctPlurals();`,
  NumberFormat: (ids, directory) => `
    import { NumberFormat } from ${JSON.stringify(directory)};
    import { addNumbers } from "./numbers.js";
    NumberFormat.__addLocaleData(...${valueCode(JSON.stringify(ids.flatMap((id) => numberData(id, directory))))});
    addNumbers(NumberFormat, ${tablesCode("money", ids, moneyTable)});
    (1234.5).toLocaleString("en-US", { style: "currency", currency: "USD" });`,
  RelativeTimeFormat: (ids, directory) => `
    import RelativeTimeFormat from ${JSON.stringify(directory)};
    import { correctRelativeTimes } from "./numbers.js";
    Intl.RelativeTimeFormat = RelativeTimeFormat;
    ${ids.map((id) => localeScript(id, directory)).join(";")};
    correctRelativeTimes();`,
  ListFormat: (ids, directory) => `
    import ListFormat from ${JSON.stringify(directory)};
    Intl.ListFormat = ListFormat;
    ${ids.map((id) => localeScript(id, directory)).join(";")};`,
};

/** @type {(bundle: string, source: string) => string} `source` is the path of the handler. */
export function intlScript(bundle, source) {
  const tags = neededTags(bundle);
  const parts = neededParts(bundle);
  if (parts.length === 0 && !/\bIntl\b/.test(bundle)) return "";
  const packages = neededPackages(parts, source);
  const esbuild = loadEsbuild(source);
  const versions = [esbuild, ...Object.values(packages)].map(({ version }) => version);
  return cached(["script", parts, tags, versions], () => {
    const locales = tags.map(describe);
    const ids = [...new Set(locales.map(({ id }) => id))];
    const contents = `"use strict";
      import { addLocales } from "./locales.js";
      addLocales(${JSON.stringify(locales)});
      ${parts.map((part) => INSTALLERS[part](ids, packages[part]?.directory)).join("\n")}`;
    const alias = { "@formatjs/intl-localematcher": `${GUEST}/matcher.js` };
    const options = { stdin: { contents, resolveDir: GUEST }, alias, bundle: true, minify: true };
    return esbuild.buildSync({ ...options, charset: "utf8", write: false }).outputFiles[0].text;
  });
}

/** @type {(tag: string) => Locale} */
function describe(tag) {
  const { locale, numberingSystem, calendar } = new Intl.DateTimeFormat(tag).resolvedOptions();
  const native = new Intl.Locale(tag);
  const subtags = { language: native.language, script: native.script, region: native.region };
  // Later versions of Node.js have the method.
  const weekInfo = Reflect.get(native, "weekInfo") ?? Reflect.get(native, "getWeekInfo").call(native);
  return { tag, locale, id: locale === "en-US" ? "en" : locale, calendar, numberingSystem, subtags, weekInfo };
}

/** The engine needs less time and memory for JSON than for a literal. */
const valueCode = (/** @type {string} */ json) => `JSON.parse(${JSON.stringify(json)})`;

/** @type {(kind: string, ids: string[], make: (id: string) => unknown) => string} An object. Equal tables are shared. */
function tablesCode(kind, ids, make) {
  const tables = ids.map((id) => cached([kind, id], () => JSON.stringify(make(id))));
  const members = ids.map((id, at) => {
    const first = ids[tables.indexOf(tables[at])];
    return first === id ? `"${id}": ${valueCode(tables[at])}` : `get "${id}"() { return this["${first}"]; }`;
  });
  return `{${members}}`;
}

/** @type {(id: string, directory: string) => string} The script of FormatJS that adds a locale, under the name `id`. */
function localeScript(id, directory) {
  const { language, script, baseName } = new Intl.Locale(id).maximize();
  const files = [id, baseName, `${language}-${script}`, language].map((tag) => `${directory}/locale-data/${tag}.js`);
  const file = files.find(existsSync);
  return file ? readFileSync(file, "utf8").replace(/("locale": ?)".*?"/, `$1"${id}"`) : "";
}

/** @type {(id: string, directory: string) => object[]} What that script adds, with the currency symbols of Node.js. */
function numberData(id, directory) {
  /** @type {{ data: { currencies: Record<string, object> } }[]} */
  const added = [];
  runInNewContext(localeScript(id, directory), { Intl: { NumberFormat: { __addLocaleData: added.push.bind(added) } } });
  for (const { data } of added) correctSymbols(id, data.currencies);
  return added;
}
