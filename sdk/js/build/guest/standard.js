// What packages need and the engine lacks.
import { logRefusal } from "./refusal-log.js";

/** @type {Record<string, string>} From ../unicode.js. */
// @ts-expect-error: bundle.js wraps the bundle in a function with this parameter.
const classes = __unicode;

/** @param {unknown[]} values The arguments of `RegExp`. */
function withoutProperties(values) {
  const [pattern, flags] = values;
  if (typeof pattern !== "string" || !/[uv]/.test(String(flags ?? ""))) return values;
  let isInClass = false;
  const plain = pattern.replace(/\\[pP]\{[\w=]+\}|\\.|[[\]]/g, (token) => {
    if (token.length === 1) isInClass = token === "[";
    if (classes[token] === undefined) return token;
    return isInClass && !String(flags).includes("v") ? classes[token] : `[${classes[token]}]`;
  });
  return [plain, flags];
}

// The build turns each literal with a `\p{...}` into a call of `RegExp`.
if (Object.keys(classes).length > 0) {
  globalThis.RegExp = new Proxy(RegExp, {
    apply: (target, _, values) => Reflect.apply(target, undefined, withoutProperties(values)),
    construct: (target, values, subclass) => Reflect.construct(target, withoutProperties(values), subclass),
  });
}

// The engine has these four, and they don't follow the standard.
const { abort } = AbortController.prototype;
AbortController.prototype.abort = function (reason = new DOMException("This operation was aborted", "AbortError")) {
  abort.call(this, reason);
};
AbortSignal.prototype.throwIfAborted = function () {
  if (this.aborted) throw this.reason;
};
AbortSignal.abort = (reason) => {
  const controller = new AbortController();
  controller.abort(reason);
  return controller.signal;
};
AbortSignal.any = (signals) => {
  const controller = new AbortController();
  for (const signal of signals) {
    if (signal.aborted) controller.abort(signal.reason);
    signal.addEventListener("abort", () => controller.abort(signal.reason));
  }
  return controller.signal;
};

// The engine misreads a member of a JSON Web Key that is `undefined`.
const importKey = crypto.subtle.importKey.bind(crypto.subtle);
/** @type {(format: any, key: any, ...rest: [any, boolean, any]) => Promise<CryptoKey>} */
crypto.subtle.importKey = async (format, key, ...rest) => {
  try {
    // After an `await`, the stack still has the caller, whom the log names.
    return await importKey(format, format === "jwk" ? JSON.parse(JSON.stringify(key)) : key, ...rest);
  } catch (/** @type {any} */ error) {
    if (error.name !== "NotSupportedError") throw error;
    const reason = `${error.message}. Use @noble/curves, @noble/ciphers or @noble/hashes`;
    throw new DOMException(logRefusal(reason), error.name);
  }
};

/** @type {(call: Function, convert: (error: any) => Error) => (...values: unknown[]) => any} */
const rethrowing =
  (call, convert) =>
  (...values) => {
    try {
      return call(...values);
    } catch (error) {
      throw convert(error);
    }
  };
const invalid = () => new DOMException("Invalid character", "InvalidCharacterError");
Object.assign(globalThis, { atob: rethrowing(atob, invalid), btoa: rethrowing(btoa, invalid) });
const construct = rethrowing(Reflect.construct, (error) => Object.assign(error, { code: "ERR_INVALID_URL" }));
globalThis.URL = URL.prototype.constructor = new Proxy(Object(URL), { construct });

// Packages such as axios recognise a body by its tag.
for (const type of [URL, URLSearchParams, Headers, FormData, AbortSignal]) {
  Object.defineProperty(type.prototype, Symbol.toStringTag, { value: type.name, configurable: true });
}

ReadableStream.prototype.values ??= async function* (/** @type {{ preventCancel?: boolean }} */ options = {}) {
  const reader = this.getReader();
  try {
    for (let next = await reader.read(); !next.done; next = await reader.read()) yield next.value;
  } finally {
    reader.releaseLock();
    if (!options.preventCancel) await this.cancel();
  }
  return undefined;
};
ReadableStream.prototype[Symbol.asyncIterator] ??= ReadableStream.prototype.values;

class DecoderStream {
  /** @param {ConstructorParameters<typeof TextDecoder>} settings */
  constructor(...settings) {
    const decoder = new TextDecoder(...settings);
    /** @type {(text: string, controller: TransformStreamDefaultController) => void} */
    const pass = (text, controller) => (text ? controller.enqueue(text) : undefined);
    const { readable, writable } = new TransformStream({
      transform: (bytes, controller) => pass(decoder.decode(bytes, { stream: true }), controller),
      flush: (controller) => pass(decoder.decode(), controller),
    });
    Object.assign(this, { readable, writable, encoding: decoder.encoding });
  }
}
Object.assign(globalThis, { TextDecoderStream: DecoderStream });

// Zod would generate code for a schema at its first use, which is in each job.
Object.assign(globalThis, { __zod_globalConfig: { jitless: true } });

URL.parse ??= (url, base) => {
  try {
    return base === undefined ? new URL(url) : new URL(url, base);
  } catch {
    return null;
  }
};
URL.canParse ??= (url, base) => URL.parse(url, base) !== null;
