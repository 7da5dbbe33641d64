// Lets the bundler drop what a project doesn't use of zod, and hands zod's compiler to guest/zod.js if there is one.
import { existsSync, readFileSync } from "node:fs";

/** guest/zod.js avoids the cases in which the compiler of this version differs from its parser. */
const REGISTER = `
import * as __compile from "./compile.js";
if (version.major === 4 && version.minor === 6 && __compile.compileFn) __engine.compilers.set(version, __compile.compileFn);`;
/** Only among the comments and imports at the top of a file, where it can't be in a string. */
const IMPORT =
  /^((?:\s|\/\/.*\r?\n|\/\*(?:[^*]|\*(?!\/))*\*\/|import\s[\w\s{},*$]*["'][^"'\n]*["'];?)*?import )\{ ?z ?\}(?= from ["']zod["'])/;

/** @type {import("esbuild").Plugin} */
export const zod = {
  name: "zod",
  setup(build) {
    // esbuild keeps all of an exported namespace, with the messages in every language.
    build.onLoad({ filter: /\.ts$/ }, ({ path, with: attributes }) => {
      const code = readFileSync(path, "utf8");
      return IMPORT.test(code) && !attributes.type
        ? { contents: code.replace(IMPORT, "$1* as z"), loader: "ts" }
        : undefined;
    });
    // Some versions claim to have no side effects, and would lose their English messages too.
    build.onResolve({ filter: /^zod$|^\.\/v4\/classic\/external\.js$/ }, async ({ path, ...from }) => {
      if (from.pluginData) return undefined;
      const found = await build.resolve(path, { ...from, pluginData: true });
      return found.namespace === "file" ? { path: found.path, sideEffects: true } : undefined;
    });
    // The directive is that of bundle.js: the generated code leaves no function for jobs to compile.
    build.onLoad({ filter: /node_modules.zod.v4.core.compile\.js$/ }, ({ path }) => ({
      contents: readFileSync(path, "utf8").replace("`return (input) =>", '`(function(){"use asm"});return (input) =>'),
    }));
    build.onLoad({ filter: /node_modules.zod.v4.core.schemas\.js$/ }, ({ path }) => {
      const code = readFileSync(path, "utf8");
      const fits = code.includes("import { version }") && existsSync(path.replace(/schemas\.js$/, "compile.js"));
      return fits ? { contents: code + REGISTER } : undefined;
    });
  },
};
