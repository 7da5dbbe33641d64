// Makes `error.stack` look as in Node.js, with the files and lines of the source. Only reading a stack takes time.
import { engine } from "./job.js";
import { locator } from "./lines.js";

const FRAME = /^(?:.*\*)?(.*?)[/<]*@bundle:(\d+):(\d+)$/;
const locate = locator(engine.data);
const { get, set } = /** @type {{ get(): string, set(text: string): void }} */ (
  Object.getOwnPropertyDescriptor(Error.prototype, "stack")
);

/**
 * The places in the project and its packages that led to an error, innermost first.
 * @param {unknown} error
 */
export function frames(error) {
  return get
    .call(error)
    .split("\n")
    .flatMap((text) => {
      const [, name, line, column] = FRAME.exec(text) ?? [];
      const place = line && locate(Number(line), Number(column));
      return place && !place.startsWith("node_modules/hourhand/") ? [{ name, place }] : [];
    });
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
