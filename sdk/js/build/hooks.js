// Module hooks for Node.js. They bundle a test file as the build bundles a handler.
import { builtinModules } from "node:module";
import { fileURLToPath } from "node:url";
import { OPTIONS } from "./options.js";
import { loadEsbuild } from "./tools.js";

/** For CommonJS packages. Any other name could be one that the bundle declares. */
const REQUIRE = 'const require = (await import("node:module")).createRequire(import.meta.url);';

/** @type {string | undefined} */
let entry;

/** @type {import("node:module").ResolveHook} */
export async function resolve(specifier, context, next) {
  const resolved = await next(specifier, context);
  if (!context.parentURL) entry = resolved.url;
  return resolved;
}

/** @type {import("node:module").LoadHook} */
export async function load(url, context, next) {
  if (url !== entry) return next(url, context);
  const file = fileURLToPath(url);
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
  return { format: "module", source: outputFiles[0].contents, shortCircuit: true };
}
