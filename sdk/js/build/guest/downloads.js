// The bytes of a response. The build takes a package's variant for browsers, which passes them on as they come from
// `fetch`. Its variant for Node.js passes on a `Buffer`, so these bytes must become the text that a `Buffer` gives.

/** @typedef {ArrayBuffer | Uint8Array} Bytes */

const PIECE_BYTES = 8 << 10;
/** The most bytes that follow the first one of a character in UTF-8. */
const CONTINUATION_BYTES_MAX = 3;

/** @type {(bytes: Bytes) => Uint8Array} */
const viewOf = (bytes) => (bytes instanceof ArrayBuffer ? new Uint8Array(bytes) : bytes);

/** @type {(bytes: any, encoding: string) => string} The types of TypeScript lack `toBase64` and `toHex`. */
function toText(bytes, encoding) {
  switch (String(encoding).toLowerCase()) {
    case "utf8":
    case "utf-8":
      return new TextDecoder("utf-8", { ignoreBOM: true }).decode(bytes);
    case "base64":
      return bytes.toBase64();
    case "base64url":
      return bytes.toBase64({ alphabet: "base64url", omitPadding: true });
    case "hex":
      return bytes.toHex();
    default:
      throw new TypeError(`expected utf8, base64, base64url or hex, got ${encoding}: call Buffer.from(bytes) first`);
  }
}

/** @type {Record<string, (this: Bytes, ...values: any[]) => unknown>} */
const BUFFER_METHODS = {
  /** @this {Bytes} */
  toString(encoding = "utf8", start = 0, end = Infinity) {
    return toText(viewOf(this).subarray(Math.max(start, 0), Math.max(end, 0)), encoding);
  },
  slice(start, end) {
    return withBufferMethods(Object.getPrototypeOf(this).slice.call(this, start, end));
  },
};

/** @type {(this: Uint8Array, start?: number, end?: number) => Uint8Array} */
function subarray(start, end) {
  return withBufferMethods(Uint8Array.prototype.subarray.call(this, start, end));
}

/**
 * Not for an `ArrayBuffer`: a client that finds this method on one uploads JSON in place of the bytes.
 * @type {(this: Uint8Array) => object}
 */
function toJSON() {
  return { type: "Buffer", data: Array.from(this) };
}

/**
 * Adds the methods to the object itself. A subclass would fail in packages that compare `constructor`.
 * @type {<T extends Bytes>(bytes: T) => T}
 */
export function withBufferMethods(bytes) {
  const methods = bytes instanceof ArrayBuffer ? BUFFER_METHODS : { ...BUFFER_METHODS, subarray, toJSON };
  for (const [name, value] of Object.entries(methods)) {
    Object.defineProperty(bytes, name, { value, writable: true, configurable: true });
  }
  return bytes;
}

/**
 * No piece ends inside a character, because code often decodes each piece by itself.
 * @type {(bytes: Uint8Array) => ReadableStream<Uint8Array>}
 */
export function streamOfPieces(bytes) {
  const isContinuation = (/** @type {number} */ at) => bytes[at] >> 6 === 0b10;
  let start = 0;

  return new ReadableStream({
    pull(controller) {
      if (start >= bytes.length) return controller.close();

      let end = start + PIECE_BYTES;
      for (let count = 0; count < CONTINUATION_BYTES_MAX && isContinuation(end); count++) end--;
      controller.enqueue(bytes.slice(start, end));
      start = end;
    },
  });
}
