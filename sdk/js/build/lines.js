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
 * @typedef {object} Segment A place in the bundle, and where it comes from. All numbers count from 0.
 * @property {number} line
 * @property {number} column
 * @property {number} file
 * @property {number} fileLine
 * @property {string | undefined} name The name in the source, if it differs.
 */

/** @param {{ names: string[], mappings: string }} map */
export function segmentsOf({ names, mappings }) {
  /** @type {Segment[]} */
  const segments = [];
  // Column in the bundle; file, line and column in the source; name. A segment has the differences to the last one.
  const fields = [0, 0, 0, 0, 0];
  let [line, field, value, shift] = [0, 0, 0, 0];
  for (let at = 0; at <= mappings.length; at++) {
    const character = mappings[at] ?? ";";
    if (character === "," || character === ";") {
      const name = field === 5 ? names[fields[4]] : undefined;
      if (field >= 4) segments.push({ line, column: fields[0], file: fields[1], fileLine: fields[2], name });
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
  return segments;
}

/**
 * The number of rows, the rows, and the names of the files as JSON. A row has the four numbers of a segment, in 32 bits.
 * @param {Segment[]} segments
 * @param {string[]} files
 */
export function lineTable(segments, files) {
  const words = [0];
  for (const { line, column, file, fileLine } of segments) {
    if (words.at(-1) !== fileLine || words.at(-2) !== file) words.push(line, column, file, fileLine);
  }
  // What follows is the end of the wrapper.
  words.push(segments[segments.length - 1].line + 1, 0, files.length, 0);
  words[0] = (words.length - 1) / 4;
  const names = Buffer.from(JSON.stringify([...files, "node_modules/hourhand/"]));
  return Buffer.concat([new Uint8Array(Uint32Array.from(words).buffer), names]);
}
