// Bundles a handler with its packages and the code in guest/, as the input of the engine's `prepare`.
import { existsSync, readFileSync } from "node:fs";
import { STATUS_CODES } from "node:http";
import { builtinModules } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { lineTable, shortName } from "./lines.js";
import { OPTIONS } from "./options.js";
import { explainImports, MARKS, SOCKETS, unmark } from "./refusals.js";
import { BuildError, loadEsbuild } from "./tools.js";
import { unicodeClasses } from "./unicode.js";

// An asm.js directive makes the engine compile all later functions at once, and not in each job at their first call.
const HEAD = '(function(){"use asm"});(__engine=>(async __unicode=>{"use strict";';
const TAIL = ".then(__engine.finish,__engine.fail))\n//# sourceURL=bundle";

/**
 * @param {string} source An absolute path.
 * @returns {Promise<Uint8Array>}
 */
export async function bundle(source) {
  if (!existsSync(source)) throw new BuildError(`expected the source of a handler, and ${source} does not exist`);
  const esbuild = loadEsbuild(source);
  const options = optionsFor(source);
  const built = await esbuild.build(options).catch(async (/** @type {import("esbuild").BuildFailure} */ failure) => {
    if (!failure.errors) throw failure;
    throw new BuildError(await explainImports(esbuild, options, failure.errors));
  });
  const warnings = built.warnings.filter((warning) => !warning.location?.file.includes("node_modules"));
  for (const text of await esbuild.formatMessages(warnings, { kind: "warning" })) console.error(text.trimEnd());

  const [map, code] = built.outputFiles;
  const lines = lineTable(JSON.parse(map.text));
  // esbuild names the wrapper of a CommonJS file after its path. The padding keeps the positions of the line table.
  const script = unmark(code.text, lines).replace(/(?<=\(\{(?:async)?)"(\.\.\/[^"]+)"(?=\()/g, (quoted, path) =>
    `"${shortName(path).slice(-path.length)}"`.padEnd(quoted.length),
  );
  const text = Buffer.from(`${script}\n})(${JSON.stringify(unicodeClasses(script))})${TAIL}`);
  return Buffer.concat([new Uint8Array(Uint32Array.of(text.length).buffer), text, lines]);
}

/** @param {string} source */
function optionsFor(source) {
  const manifest = existsSync("package.json") ? JSON.parse(readFileSync("package.json", "utf8")) : {};
  const installed = { ...manifest.dependencies, ...manifest.devDependencies };
  const guest = (/** @type {string} */ name) => fileURLToPath(new URL(`guest/${name}`, import.meta.url));
  const { Buffer: _, ...marksWithoutBuffer } = MARKS;
  return /** @satisfies {import("esbuild").BuildOptions} */ ({
    ...OPTIONS,
    absWorkingDir: process.cwd(),
    stdin: {
      contents: `import ${JSON.stringify(guest("start.js"))}; import ${JSON.stringify(source)};`,
      resolveDir: process.cwd(),
    },
    outfile: join(process.cwd(), "bundle.js"),
    banner: { js: HEAD },
    define: {
      ...(installed.buffer ? marksWithoutBuffer : MARKS),
      "process.env.NODE_ENV": '"production"',
      "process.env": "__engine.env",
      __statusTexts: JSON.stringify(STATUS_CODES),
      global: "globalThis",
    },
    inject: installed.buffer ? ["hourhand:buffer"] : [],
    supported: {
      "dynamic-import": false,
      "import-meta": false,
      hashbang: false,
      "regexp-unicode-property-escapes": false,
    },
    plugins: [nodeModules(installed)],
    minifyWhitespace: true,
    charset: "utf8",
    legalComments: "none",
    sourcemap: "external",
  });
}

/**
 * Resolves the modules of Node.js that have a way to work. esbuild reports the others, except in a `try` block.
 * @param {Record<string, string>} installed The project's own dependencies.
 * @returns {import("esbuild").Plugin}
 */
function nodeModules(installed) {
  return {
    name: "hourhand",
    setup(build) {
      const resolveDir = process.cwd();
      build.onResolve({ filter: new RegExp(`^(node:.*|${builtinModules.join("|")})$`) }, ({ path, kind, importer }) => {
        const name = path.replace("node:", "");
        if (installed[name]) return name === path ? undefined : build.resolve(name, { kind, resolveDir });
        // This is how packages load the parts of them that are for Node.js only.
        const isOptional = kind === "dynamic-import" && importer.includes("node_modules") && !SOCKETS.includes(name);
        return isOptional ? { external: true } : undefined;
      });
      build.onResolve({ filter: /^hourhand:buffer$/ }, () => ({
        path: "buffer",
        namespace: "hourhand",
        sideEffects: false,
      }));
      build.onLoad({ filter: /^/, namespace: "hourhand" }, () => ({
        contents: 'export { Buffer } from "buffer"',
        resolveDir,
      }));
    },
  };
}
