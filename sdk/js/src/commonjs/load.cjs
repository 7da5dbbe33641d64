// Loads this package's ES modules where `require` can't, as in Jest. Node.js and bundlers don't come here.
// It knows only the forms of `import` and `export` that the package uses. Line numbers stay the same.
const { readFileSync } = require("node:fs");
const { dirname, resolve } = require("node:path");

const IMPORT = /^import (\{[^}]*\}) from (".*");$/gm;
const REEXPORT = /^export \{([^}]*)\} from (".*");$/gm;
const DECLARATION = /^export ((?:async )?(?:function|class|const) (\w+))/gm;

/** @type {Map<string, Record<string, unknown>>} */
const loaded = new Map();

/** @type {(file: string) => Record<string, unknown>} */
function load(file) {
  const known = loaded.get(file);
  if (known) return known;

  /** @type {string[]} */
  const declared = [];
  const body = readFileSync(file, "utf8")
    .replace(IMPORT, (_, names, from) => `const ${names.replaceAll(" as ", ": ")} = require(${from});`)
    .replace(
      REEXPORT,
      (_, names, from) => `{ const {${names}} = require(${from}); Object.assign(exports, {${names}}); }`,
    )
    .replace(DECLARATION, (_, declaration, name) => {
      declared.push(name);
      return declaration;
    });
  const source = `(exports, require) => { "use strict"; ${body}\nObject.assign(exports, { ${declared} }); }`;

  // Only `eval` runs the code with the caller's globals. With others, `instanceof Date` would fail.
  // biome-ignore lint/security/noGlobalEval: the text is this package's own source
  const run = globalThis.eval(`${source}\n//# sourceURL=${file.replaceAll(" ", "%20")}`);
  const exports = {};
  run(exports, (/** @type {string} */ name) => (name[0] === "." ? load(resolve(dirname(file), name)) : require(name)));
  loaded.set(file, exports);
  return exports;
}

module.exports = (/** @type {string} */ path) => load(resolve(__dirname, "..", path));
