// Bundles a handler with its packages and the code in guest/, as the input of the engine's `prepare`.
import { existsSync } from "node:fs";
import { STATUS_CODES } from "node:http";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { intlScript } from "./intl/script.js";
import { lineTable, segmentsOf, shortName } from "./lines.js";
import { RENAME, restoreNames } from "./names.js";
import { isInstalled, nodeModules, nodePaths } from "./node.js";
import { OPTIONS } from "./options.js";
import { patternsOf } from "./patterns.js";
import { COMPUTED, explainImports, MARKS, refuseImports, unmark } from "./refusals.js";
import { sizeNote } from "./sizes.js";
import { BuildError, loadEsbuild } from "./tools.js";
import { unicodeClasses } from "./unicode.js";
import { zod } from "./zod.js";

// An asm.js directive makes the engine compile all later functions at once, and not in each job at their first call.
const HEAD =
  '(function(){"use asm"});(__engine=>(p=>__engine.finish?.(p)??p)((async(__unicode,__patterns)=>{"use strict";__intl();';
const TAIL = "))\n//# sourceURL=bundle";

/**
 * @param {string} source An absolute path.
 * @param {boolean} hasBuffer Whether to add the global `Buffer`. A first pass finds out whether any code uses it.
 * @returns {Promise<{ input: Uint8Array, sizeNote: string | undefined }>}
 */
export async function bundle(source, hasBuffer = false) {
  if (!existsSync(source)) throw new BuildError(`expected the source of a handler, and ${source} does not exist`);
  const esbuild = loadEsbuild(source);
  const options = optionsFor(source, hasBuffer);
  const built = await esbuild.build(options).catch(async (/** @type {import("esbuild").BuildFailure} */ failure) => {
    if (!failure.errors) throw failure;
    throw new BuildError(await explainImports(esbuild, options, failure.errors));
  });
  const [map, code] = built.outputFiles;
  if (!hasBuffer && code.text.includes(MARKS.Buffer) && isInstalled("buffer")) return bundle(source, true);
  const warnings = built.warnings.filter((warning) => !warning.location?.file.includes("node_modules"));
  refuseImports(warnings);
  for (const text of await esbuild.formatMessages(warnings, { kind: "warning" })) console.error(text.trimEnd());

  const sourceMap = JSON.parse(map.text);
  const segments = segmentsOf(sourceMap);
  const files = sourceMap.sources.map(shortName);
  const patterns = patternsOf(code.text, segments);
  const named = restoreNames(code.text, segments, files);
  const lines = lineTable(segments, files);
  // esbuild names the wrapper of a CommonJS file after its path. The padding keeps the positions of the line table.
  const script = unmark(named, lines).replace(/(?<=\(\{(?:async)?)"(\.\.\/[^"]+)"(?=\()/g, (quoted, path) =>
    `"${shortName(path).slice(-path.length)}"`.padEnd(quoted.length),
  );
  const intl = `function __intl(){${intlScript(script, source)}}`;
  const tables = JSON.stringify([unicodeClasses(script), patterns]);
  const text = Buffer.from(`${script}\n${RENAME}${intl}})(...${tables})${TAIL}`);
  const input = Buffer.concat([new Uint8Array(Uint32Array.of(text.length).buffer), text, lines]);
  return { input, sizeNote: sizeNote(built.metafile.outputs["bundle.js"].inputs) };
}

/** @param {string} source */
function optionsFor(source, hasBuffer = false) {
  const guest = (/** @type {string} */ name) => fileURLToPath(new URL(`guest/${name}`, import.meta.url));
  const files = [guest("start.js"), ...(hasBuffer ? [guest("node/buffer.js")] : []), source];
  const { Buffer: _, ...marksWithoutBuffer } = MARKS;
  return /** @satisfies {import("esbuild").BuildOptions} */ ({
    ...OPTIONS,
    absWorkingDir: process.cwd(),
    stdin: {
      contents: files.map((file) => `import ${JSON.stringify(file)};`).join(""),
      resolveDir: process.cwd(),
    },
    outfile: join(process.cwd(), "bundle.js"),
    banner: { js: HEAD },
    define: {
      ...(hasBuffer ? marksWithoutBuffer : MARKS),
      "process.env.NODE_ENV": '"production"',
      "process.env": "__engine.process.env",
      __statusTexts: JSON.stringify(STATUS_CODES),
      global: "globalThis",
    },
    nodePaths: nodePaths(),
    supported: {
      "dynamic-import": false,
      "import-meta": false,
      hashbang: false,
      "regexp-unicode-property-escapes": false,
    },
    logOverride: Object.fromEntries(COMPUTED.map((id) => [id, "warning"])),
    plugins: [...OPTIONS.plugins, nodeModules, zod],
    minifyWhitespace: true,
    charset: "utf8",
    legalComments: "none",
    metafile: true,
    sourcemap: "external",
  });
}
