// Resolves the modules of Node.js that have a way to work. esbuild reports the others, except in a `try` block.
import { existsSync, readFileSync } from "node:fs";
import { builtinModules, createRequire } from "node:module";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { SOCKETS } from "./refusals.js";

const guest = (/** @type {string} */ name) => fileURLToPath(new URL(`guest/node/${name}.js`, import.meta.url));
/** @type {Record<string, { file: string, packages: string[], isPartial?: boolean }>} */
const STAND_INS = {
  buffer: { file: guest("buffer"), packages: ["buffer"] },
  crypto: { file: guest("crypto"), packages: ["buffer", "@noble/hashes"], isPartial: true },
  events: { file: "events/events.js", packages: ["events"] },
  path: { file: "path-browserify", packages: ["path-browserify"] },
};

/** Where the project's packages are. The code in guest/ needs that if this package is a link. */
export const nodePaths = () => createRequire(join(process.cwd(), "x")).resolve.paths("x") ?? [];
export const isInstalled = (/** @type {string} */ name) => nodePaths().some((path) => existsSync(join(path, name)));

/** @type {import("esbuild").Plugin} */
export const nodeModules = {
  name: "hourhand",
  setup(build) {
    const resolveDir = process.cwd();
    const manifest = existsSync("package.json") ? JSON.parse(readFileSync("package.json", "utf8")) : {};
    const listed = { ...manifest.dependencies, ...manifest.devDependencies };
    build.onResolve({ filter: new RegExp(`^(node:.*|${builtinModules.join("|")})$`) }, ({ path, kind, importer }) => {
      const name = path.replace("node:", "");
      const isPackage = importer.includes("node_modules");
      if (listed[name] && name !== "buffer") return name === path ? null : build.resolve(name, { kind, resolveDir });
      const standIn = STAND_INS[name];
      // A package that finds a module expects all of it.
      const fits = standIn && !(standIn.isPartial && isPackage);
      if (fits && standIn.packages.every(isInstalled)) return build.resolve(standIn.file, { kind, resolveDir });
      // This is how packages load the parts of them that are for Node.js only.
      return kind === "dynamic-import" && isPackage && !SOCKETS.includes(name) ? { external: true } : undefined;
    });
  },
};
