// Restores the `name` of classes and functions. esbuild numbers a name that occurs twice, and puts "_" before that of a
// class that refers to itself. Its option `keepNames` would add a call to the creation of every closure.
/** @import { Segment } from "./lines.js" */

// Each matches at a declared name.
const CLASS =
  /(?:(?<=\bclass )|(?=[\w$]+=class))([\w$]+)(?:=class(?: (_[\w$]+))?)?(?: extends ?(?:[\w$.]|\([^()"'`]*\))+)?\{/y;
const FUNCTION = /(?<=(?:^|[;}]|[^$]\{)((?:async )?function[ *]))([\w$]+)\(/y;
const VARIABLE = /(?<=\bvar )([\w$]+)=(?=(?:async ?)?(?:function\*?\([^()]*\)\{|[\w$]+=>|\([^()]*\)=>))/y;

/** The bundle calls this. An assignment needs no text after the function, and a class may have its own `name`. */
export const RENAME = `function __rename(name, given) {
  return {
    set of(target) {
      if (typeof target !== "function" || Object.getOwnPropertyDescriptor(target, "name")?.value !== given) return;
      Reflect.defineProperty(target, "name", { value: name });
    },
  };
}`;

/**
 * Returns the new code, and moves the segments to their places in it.
 * @param {string} code
 * @param {Segment[]} segments
 * @param {string[]} files
 */
export function restoreNames(code, segments, files) {
  const lines = code.split("\n").map((text) => ({ text, done: "", doneUntil: 0 }));
  for (const segment of segments) {
    const line = lines[segment.line];
    const insertion = forClass(line.text, segment) ?? forFunction(line.text, segment, files[segment.file]);
    segment.column += line.done.length - line.doneUntil;
    if (!insertion || insertion.at < line.doneUntil) continue;
    line.done += line.text.slice(line.doneUntil, insertion.at) + insertion.text;
    line.doneUntil = insertion.at;
  }
  return lines.map(({ text, done, doneUntil }) => done + text.slice(doneUntil)).join("\n");
}

/** @typedef {{ at: number, text: string } | undefined} Insertion */

/** @type {(text: string, segment: Segment) => Insertion} */
function forClass(text, segment) {
  const match = matchAt(CLASS, text, segment.column);
  if (!match) return undefined;
  const [head, outer, inner] = match;
  const name = segment.name ?? outer;
  const given = inner ?? outer;
  if (!isRenamed(name, given)) return undefined;
  return { at: segment.column + head.length, text: `static{__rename("${name}","${given}").of=this}` };
}

/** @type {(text: string, segment: Segment, file: string) => Insertion} */
function forFunction(text, { name, column }, file) {
  // Of a package's functions, only constructors show their names.
  if (!name || (file.startsWith("node_modules/") && !/^[A-Z]/.test(name))) return undefined;
  const [, keyword, declared] = matchAt(FUNCTION, text, column) ?? [];
  if (declared && isRenamed(name, declared)) {
    return { at: column - keyword.length, text: `__rename("${name}","${declared}").of=${declared};` };
  }
  const [head, variable] = matchAt(VARIABLE, text, column) ?? [];
  if (head && isRenamed(name, variable)) return { at: column + head.length, text: `__rename("${name}","").of=` };
  return undefined;
}

/** @type {(name: string, given: string) => boolean} A package's source map also has the names before minification. */
function isRenamed(name, given) {
  return given !== name && /^_? \d*$/.test(given.replace(name, " "));
}

/** @type {(pattern: RegExp, text: string, column: number) => string[] | null} */
function matchAt(pattern, text, column) {
  pattern.lastIndex = column;
  return pattern.exec(text);
}
