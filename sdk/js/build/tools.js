// Finds the compilers. They are dev dependencies of the project, so that this package has no dependencies.
import { existsSync, readFileSync } from "node:fs";
import { createRequire } from "node:module";
import { join } from "node:path";

/** A failure whose message is all that the user needs. */
export class BuildError extends Error {}

/**
 * An installed package, as `file` or else this package would find it.
 * @param {string} name
 * @param {string} file
 * @returns {{ directory: string, version: string }}
 */
export function findPackage(name, file) {
  const places = [file, import.meta.url].flatMap((from) => createRequire(from).resolve.paths(name) ?? []);
  const directory = places.map((place) => join(place, name)).find((place) => existsSync(join(place, "package.json")));
  if (!directory) throw new BuildError(`${name} is not installed: run \`npm install\`, or \`npm install -D ${name}\``);
  return { directory, version: JSON.parse(readFileSync(join(directory, "package.json"), "utf8")).version };
}

/**
 * @param {string} file A file of the project.
 * @returns {typeof import("esbuild")}
 */
export function loadEsbuild(file) {
  return createRequire(file)(findPackage("esbuild", file).directory);
}
