// Makes `error.stack` look as in Node.js, with the files and lines of the source. Only reading a stack takes time.
import { engine } from "./job.js";
import { locator } from "./lines.js";

const PLACE = "@bundle:";
const locate = locator(engine.data);
const { get, set } = /** @type {{ get(): string, set(text: string): void }} */ (
  Object.getOwnPropertyDescriptor(Error.prototype, "stack")
);

/**
 * The places in the project and its packages that led to an error, innermost first.
 * @param {unknown} error
 */
export function frames(error) {
  const found = [];
  // A line is like `async*name/<@bundle:1:2`. Some clients read a stack for each request, and a pattern is slow.
  const lines = get.call(error).split("\n");
  for (let at = 0; at < lines.length; at++) {
    const text = lines[at];
    let end = text.lastIndexOf(PLACE);
    const colon = text.lastIndexOf(":");
    const place = end >= 0 && locate(+text.slice(end + PLACE.length, colon), +text.slice(colon + 1));
    if (!place || place.startsWith("node_modules/hourhand/")) continue;
    while (text[end - 1] === "/" || text[end - 1] === "<") end--;
    found.push({ name: text.slice(text.lastIndexOf("*") + 1, end), place });
  }
  return found;
}

/** Who is calling: the project's own code, a package that it called, or a package that is being imported. */
export function caller() {
  const stack = frames(new Error());
  // The helpers of esbuild, such as its `require`, have no file.
  if (stack[0]?.place.startsWith("<")) stack.shift();
  if (stack.length === 0) return undefined;
  const own = stack.findIndex(({ place }) => !place.startsWith("node_modules/"));
  if (own === 0) return { place: stack[0].place, isOwn: true, isImport: false };
  // esbuild names the wrapper of a CommonJS file after its path, and calls it where the file is imported.
  const isImport = own < 0 || /\.[cm]?js$/.test(stack[own - 1].name);
  const name = /\/((@[^/]+\/)?[^/:]+)/.exec(stack[isImport ? 0 : own - 1].place)?.[1];
  return { place: isImport ? `the package ${name}` : `${stack[own].place} (through ${name})`, isOwn: false, isImport };
}

/** @type {(error: object, origin: unknown) => string} */
function format(error, origin) {
  const lines = frames(origin).map(({ name, place }) => `    at ${name ? `${name} (${place})` : place}`);
  return [Error.prototype.toString.call(error), ...lines].join("\n");
}

Object.defineProperty(Error.prototype, "stack", {
  get() {
    return format(this, this);
  },
  set,
});

Object.assign(Error, {
  captureStackTrace(/** @type {object} */ error) {
    const origin = new Error();
    Object.defineProperty(error, "stack", { configurable: true, get: () => format(error, origin), set });
  },
});
