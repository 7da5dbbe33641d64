// The hashes and random values of `node:crypto`. ../../refusals.js lists the same names.
import { hmac } from "@noble/hashes/hmac.js";
import { md5, sha1 } from "@noble/hashes/legacy.js";
import { sha224, sha256, sha384, sha512 } from "@noble/hashes/sha2.js";
import { Buffer } from "./buffer.js";

/** @type {Record<string, import("@noble/hashes/utils.js").CHash>} */
const HASHES = { md5, sha1, sha224, sha256, sha384, sha512 };
/** The limit of `getRandomValues`. */
const DRAW_BYTES_MAX = 65_536;

/** @param {string} name */
function algorithm(name) {
  const found = HASHES[name.toLowerCase().replace(/^rsa-|-/g, "")];
  if (found) return found;
  throw new Error(`expected one of ${Object.keys(HASHES).join(", ")}, got ${name}. Import it from @noble/hashes`);
}

/** @type {(data: unknown, encoding?: BufferEncoding) => Uint8Array} */
function bytes(data, encoding) {
  if (typeof data === "string") return encoding ? Buffer.from(data, encoding) : new TextEncoder().encode(data);
  if (ArrayBuffer.isView(data)) return new Uint8Array(data.buffer, data.byteOffset, data.byteLength);
  if (data instanceof ArrayBuffer) return new Uint8Array(data);
  throw new TypeError(`expected a string or bytes, got ${typeof data}`);
}

/** @type {(state: { update(data: Uint8Array): unknown, digest(): Uint8Array, clone(): any }) => object} */
const hasher = (state) => ({
  update(/** @type {unknown} */ data, /** @type {BufferEncoding} */ encoding) {
    state.update(bytes(data, encoding));
    return this;
  },
  digest(/** @type {string} */ encoding) {
    const digest = Buffer.from(state.digest());
    return Buffer.isEncoding(encoding) ? digest.toString(encoding) : digest;
  },
  copy: () => hasher(state.clone()),
});

export const createHash = (/** @type {string} */ name) => hasher(algorithm(name).create());
/** @type {(name: string, key: unknown, options?: { encoding?: BufferEncoding }) => object} */
export const createHmac = (name, key, options) => hasher(hmac.create(algorithm(name), bytes(key, options?.encoding)));
export const webcrypto = crypto;
export const { subtle, randomUUID } = crypto;

/** @type {(size: number, callback?: (error: null, drawn: Buffer) => void) => Buffer | undefined} */
export function randomBytes(size, callback) {
  const drawn = Buffer.alloc(size);
  for (let at = 0; at < size; at += DRAW_BYTES_MAX) crypto.getRandomValues(drawn.subarray(at, at + DRAW_BYTES_MAX));
  if (!callback) return drawn;
  setImmediate(callback, null, drawn);
}

/** @type {(a: unknown, b: unknown) => boolean} */
export function timingSafeEqual(a, b) {
  if (typeof a === "string" || typeof b === "string") throw new TypeError("expected bytes, got a string");
  const left = bytes(a);
  const right = bytes(b);
  if (left.length !== right.length) throw new RangeError("Input buffers must have the same byte length");
  return left.reduce((differences, byte, at) => differences | (byte ^ right[at]), 0) === 0;
}

// The build finds the uses of the default export by this name.
const __nodeCrypto = { createHash, createHmac, randomBytes, randomUUID, subtle, timingSafeEqual, webcrypto };

export { __nodeCrypto as default };
