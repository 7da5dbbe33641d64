// Restores the `name` of classes and functions. esbuild numbers a name that occurs twice, and puts "_" before that of a
// class that refers to itself. Its option `keepNames` would add a call to the creation of every closure.
/** @import { Segment } from "./lines.js" */
import { Script } from "node:vm";

// Each matches at a declared name.
const CLASS = /(?:(?<=\bclass )|(?=[\p{IDC}$]+=class))([\p{IDC}$]+)(?:=class(?: (_[\p{IDC}$]+))?)?(?=\{| extends)/uy;
const FUNCTION = /(?<=(?:^|[;}]|[^$]\{)((?:async )?function[ *]))([\p{IDC}$]+)\(/uy;
const VARIABLE = /(?<=\bvar )([\p{IDC}$]+)=(?=async\b|function\b|\(|[\p{IDC}$]+=>)/uy;
const EXTENDS_LENGTH_MAX = 10_000;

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
  const lines = code.split(/(?<=[\n\u2028\u2029])/).map((text) => ({ text, done: "", doneUntil: 0 }));
  for (const segment of segments) {
    const line = lines[segment.line];
    const insertion = forClass(line.text, segment) ?? forFunction(line.text, segment, files[segment.file]);
    segment.column += line.done.length - line.doneUntil;
    if (!insertion || insertion.at < line.doneUntil) continue;
    line.done += line.text.slice(line.doneUntil, insertion.at) + insertion.text;
    line.doneUntil = insertion.at;
  }
  return lines.map(({ text, done, doneUntil }) => done + text.slice(doneUntil)).join("");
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
  const at = startOfBody(text, segment.column + head.length);
  return at ? { at, text: `static{__rename("${name}","${given}").of=this}` } : undefined;
}

/** @type {(text: string, afterName: number) => number | undefined} `extends` takes any expression, so Node.js parses it. */
function startOfBody(text, afterName) {
  const rest = text.slice(afterName, afterName + EXTENDS_LENGTH_MAX);
  for (const { index } of rest.matchAll(/\{/g)) {
    try {
      new Script(`async()=>class${rest.slice(0, index)}{}`);
      return afterName + index + 1;
    } catch {
      // This brace is inside the expression.
    }
  }
  return undefined;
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
  if (!head || !isRenamed(name, variable)) return undefined;
  // Only a direct assignment to the variable gives the function a name in stacks.
  return { at: column + head.length, text: `__rename("${name}","${variable}").of=${head}` };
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
