// `node:buffer`: the npm package, with base64url, and with the engine's faster UTF-8 and base64.
import library from "buffer/index.js";

export const Buffer = /** @type {BufferConstructor} */ (/** @type {unknown} */ (library.Buffer));
export const { Blob, File, atob, btoa } = globalThis;
export default { ...library, Blob, File, atob, btoa };

const isUrlSafe = (/** @type {unknown} */ name) => typeof name === "string" && name.toLowerCase() === "base64url";
// Its decoder of base64 takes both alphabets.
const known = (/** @type {any} */ name) => (isUrlSafe(name) ? "base64" : name);
const isUtf8 = (/** @type {unknown} */ name) => name === undefined || name === "utf8" || name === "utf-8";
const { from, isEncoding, byteLength } = Buffer;
const { write, toString: encode } = Buffer.prototype;

/** @param {string} hex */
function wholePairs(hex) {
  const digits = hex.search(/[^0-9a-f]|$/i);
  return hex.slice(0, digits - (digits % 2));
}

globalThis.Buffer = Buffer;
Object.assign(Buffer, { isEncoding: (/** @type {string} */ name) => isEncoding(known(name)) });
Buffer.byteLength = (value, name) => byteLength(value, known(name));
Buffer.from = (/** @type {any} */ value, /** @type {any[]} */ ...rest) =>
  typeof value === "string" && isUtf8(rest[0]) ? from(new TextEncoder().encode(value).buffer) : from(value, ...rest);
// These methods of the package reject a plain Uint8Array.
for (const name of ["copy", "equals", "fill", "indexOf", "lastIndexOf"]) {
  const method = Buffer.prototype[name];
  Buffer.prototype[name] = function (/** @type {unknown} */ value, /** @type {unknown[]} */ ...rest) {
    const isPlain = value instanceof Uint8Array && !Buffer.isBuffer(value);
    return method.call(this, isPlain ? from(value.buffer, value.byteOffset, value.length) : value, ...rest);
  };
}
for (const name of ["readBigUInt64BE", "readBigUInt64LE", "writeBigUInt64BE", "writeBigUInt64LE"]) {
  Buffer.prototype[name.replace("UInt", "Uint")] = Buffer.prototype[name];
}
Buffer.prototype.write = function (/** @type {string} */ text, /** @type {unknown[]} */ ...rest) {
  // Node.js stops at the first pair that isn't hex, and the package would read "1g" as 1.
  const isHex = rest.some((name) => typeof name === "string" && name.toLowerCase() === "hex");
  return write.call(this, isHex ? wholePairs(text) : text, ...rest.map(known));
};
Buffer.prototype.toString = function (/** @type {unknown} */ name, start = 0, end = Infinity) {
  const part = this.subarray(Math.max(start, 0), Math.max(end, 0));
  if (isUtf8(name)) return new TextDecoder("utf-8", { ignoreBOM: true }).decode(part);
  if (isUrlSafe(name)) return part.toBase64({ alphabet: "base64url", omitPadding: true });
  return name === "base64" ? part.toBase64() : encode.call(part, name);
};
