// Turns a source map into a table that the engine can search without parsing it. guest/lines.js reads the table.
import { isAbsolute, relative, resolve } from "node:path";
import { fileURLToPath } from "node:url";

const DIGITS = new Uint8Array(128);
for (const [value, digit] of [..."ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789+/"].entries()) {
  DIGITS[digit.charCodeAt(0)] = value;
}
const LIBRARY = fileURLToPath(new URL("..", import.meta.url));

/**
 * A file's name for stacks and errors, without the directories of the build machine.
 * @param {string} path Relative to the working directory.
 */
export function shortName(path) {
  const inLibrary = relative(LIBRARY, resolve(path)).replaceAll("\\", "/");
  if (/^(src|build)\//.test(inLibrary)) return `node_modules/hourhand/${inLibrary}`;
  if (path.includes("node_modules/")) return path.slice(path.lastIndexOf("node_modules/"));
  return path.startsWith("../") || isAbsolute(path) ? `.../${path.split("/").at(-1)}` : path;
}

/**
 * The number of rows, the rows, and the names of the files as JSON. A row has four 32-bit numbers: line and column in
 * the bundle, file, and line in that file. All count from 0.
 * @param {{ sources: string[], mappings: string }} map
 */
export function lineTable({ sources, mappings }) {
  const words = [0];
  // Column in the bundle; file, line and column in the source; name. A segment has the differences to the last one.
  const fields = [0, 0, 0, 0, 0];
  let [line, field, value, shift] = [0, 0, 0, 0];
  for (let at = 0; at <= mappings.length; at++) {
    const character = mappings[at] ?? ";";
    if (character === "," || character === ";") {
      const isNew = words.length === 1 || words.at(-1) !== fields[2] || words.at(-2) !== fields[1];
      if (field >= 4 && isNew) words.push(line, fields[0], fields[1], fields[2]);
      if (character === ";") [line, fields[0]] = [line + 1, 0];
      field = 0;
      continue;
    }
    const digit = DIGITS[mappings.charCodeAt(at)];
    value |= (digit & 31) << shift;
    shift += 5;
    if (digit & 32) continue;
    fields[field++] += value & 1 ? -(value >>> 1) : value >>> 1;
    value = shift = 0;
  }
  // What follows is the end of the wrapper.
  words.push(line, 0, sources.length, 0);
  words[0] = (words.length - 1) / 4;
  const files = Buffer.from(JSON.stringify([...sources.map(shortName), "node_modules/hourhand/"]));
  return Buffer.concat([new Uint8Array(Uint32Array.from(words).buffer), files]);
}
