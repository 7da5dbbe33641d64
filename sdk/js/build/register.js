// node --import hourhand/register --test handler.test.ts
// Bundles the file that Node.js runs, as the build bundles a handler.
import { existsSync, realpathSync } from "node:fs";
import { builtinModules, registerHooks } from "node:module";
import { pathToFileURL } from "node:url";
// Before the bundle, because a client library may keep the `fetch` that it finds when it is imported.
import "../src/testing/index.js";
import { OPTIONS } from "./options.js";
import { loadEsbuild } from "./tools.js";

/** For CommonJS packages. Any other name could be one that the bundle declares. */
const REQUIRE = 'const require = (await import("node:module")).createRequire(import.meta.url);';

/** @type {(file: string) => Promise<void>} */
async function loadBundled(file) {
  // Ahead of the hook, which can't wait. esbuild runs plugins only in a build that is awaited.
  const { outputFiles } = await loadEsbuild(file).build({
    ...OPTIONS,
    entryPoints: [file],
    outfile: `${file}.js`,
    // The adapters of "hourhand" must share one copy of their packages with the test.
    external: ["hourhand", "drizzle-orm", "kysely", "node:*", ...builtinModules],
    define: { "process.env.NODE_ENV": "process.env.NODE_ENV" },
    banner: { js: REQUIRE },
    keepNames: true,
    sourcemap: "inline",
  });
  const entry = pathToFileURL(file).href;
  const bundle = { format: "module", source: outputFiles[0].contents, shortCircuit: true };
  registerHooks({ load: (url, context, next) => (url === entry ? bundle : next(url, context)) });
}

process.setSourceMapsEnabled(true);
// After `node --eval`, the first argument is no file.
if (existsSync(process.argv[1] ?? "")) await loadBundled(realpathSync(process.argv[1]));
