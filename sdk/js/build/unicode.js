// The engine has no Unicode tables for `\p{...}` in regular expressions. The build takes them from Node.js.

/** The planes 4 to 13 have no characters. The first cut keeps two surrogates from forming a pair. */
export const BLOCKS = [
  [0, 0xdc00],
  [0xdc00, 0x40000],
  [0xe0000, 0x110000],
];

/**
 * For each `\p{...}` and `\P{...}` in a script: the same characters as the inside of a character class.
 * @param {string} script
 */
export function unicodeClasses(script) {
  /** @type {Record<string, string>} */
  const classes = {};
  /** @type {string[] | undefined} */
  let blocks;
  for (const property of new Set(script.match(/\\[pP]\{[\w=]+\}/g))) {
    let runs;
    try {
      runs = new RegExp(`(?=(${property}))(${property})+`, "gu");
    } catch {
      continue;
    }
    blocks ??= BLOCKS.map(characters);
    const found = blocks.flatMap((block) => [...block.matchAll(runs)]);
    classes[property] = found.map(([, first, last]) => `${escaped(first)}-${escaped(last)}`).join("");
  }
  return classes;
}

/** @param {number[]} block */
export function characters([from, to]) {
  let text = "";
  const points = new Uint32Array(0x400);
  for (let start = from; start < to; start += points.length) {
    for (let at = 0; at < points.length; at++) points[at] = start + at;
    text += Reflect.apply(String.fromCodePoint, null, points);
  }
  return text;
}

/** @param {string} character */
function escaped(character) {
  return `\\u{${character.codePointAt(0)?.toString(16)}}`;
}
