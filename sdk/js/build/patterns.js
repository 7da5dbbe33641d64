// Finds the regular expressions of a bundle, so that the build can compile them once for all jobs.
/** @import { Segment } from "./lines.js" */

const LITERAL = /\/((?:[^\\/[\n]|\\.|\[(?:[^\\\]\n]|\\.)*\])+)\/([a-z]*)/y;
/** Of all patterns together. It bounds the time of the build. */
const LENGTH_MAX = 16_000;

/**
 * The source and flags of literals. It begins at the end, where the project's own code is.
 * @type {(code: string, segments: Segment[]) => string[][]}
 */
export function patternsOf(code, segments) {
  const lines = code.split(/[\n\u2028\u2029]/);
  const found = new Map();
  let room = LENGTH_MAX;
  for (const { line, column } of segments.filter(({ line, column }) => lines[line][column] === "/").reverse()) {
    LITERAL.lastIndex = column;
    const match = LITERAL.exec(lines[line]);
    if (!match || found.has(match[0]) || match[0].length > room) continue;
    found.set(match[0], match.slice(1));
    room -= match[0].length;
  }
  return [...found.values()];
}
