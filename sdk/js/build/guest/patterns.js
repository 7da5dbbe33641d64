// The engine compiles a regular expression at its first use, and shares the code among all that are written alike.

const [Pattern, { exec }] = [RegExp, RegExp.prototype];
/** Their code lives as long as they do. @type {RegExp[]} */
const compiled = [];

/** @type {(source: string, flags: string) => void} */
export function compilePattern(source, flags) {
  try {
    const pattern = new Pattern(source, flags);
    exec.call(pattern, "");
    compiled.push(pattern);
  } catch {
    // A piece of a template can look like a pattern.
  }
}
