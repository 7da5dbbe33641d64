// The runner computes RSA signatures. The engine tests a key's primes at each import, which takes seconds, so it gets
// only what the runner rejects, and the calls of top-level code.
import { current, imports } from "./job.js";

const NAME = "RSASSA-PKCS1-v1_5";
/** @type {Record<string, number>} How many numbers a key has. */
const NUMBERS = { sign: 8, verify: 2 };
/** In DER, a length with this bit counts the bytes of the real length. */
const LONG_LENGTH = 0x80;
/** @type {any} */
const subtle = crypto.subtle;
const importKey = subtle.importKey.bind(subtle);
/** @type {WeakMap<object, { hash: string, numbers: Uint8Array[], call: unknown[], ofEngine?: Promise<CryptoKey> }>} */
const keys = new WeakMap();

/** @type {(algorithm: any) => string} */
const nameOf = (algorithm) => String(algorithm?.name ?? algorithm).toUpperCase();
/** @type {(data: any) => Uint8Array} Throws unless it gets a buffer or a view. */
const bytesOf = (data) => new Uint8Array(new DataView(data.buffer ?? data).buffer, data.byteOffset, data.byteLength);

/** @type {(der: Uint8Array, at: number) => { start: number, end: number }} Where the content of an element is. */
function contentAt(der, at) {
  const first = der[at + 1];
  if (first < LONG_LENGTH) return { start: at + 2, end: at + 2 + first };
  const start = at + 2 + (first - LONG_LENGTH);
  return { start, end: start + der.subarray(at + 2, start).reduce((length, byte) => length * 256 + byte, 0) };
}

/** @type {(der?: Uint8Array) => Uint8Array[]} The contents of the elements of a sequence, or none if it is cut off. */
function elements(der = new Uint8Array()) {
  const found = [];
  let at = contentAt(der, 0).start;
  while (at < der.length) {
    const { start, end } = contentAt(der, at);
    found.push(der.slice(start, end));
    at = end;
  }
  return at === der.length && at === contentAt(der, 0).end ? found : [];
}

/** @type {(number: Uint8Array) => Uint8Array} */
const withoutLeadingZeros = (number) => number.slice(number.findIndex((byte) => byte !== 0));
/** @type {(number: Uint8Array) => number} */
const bitLength = (number) => number[0].toString(2).length + (number.length - 1) * 8;

/** @type {(format: string, key: any, hash: string, usage: string) => Uint8Array[]} Returns none for an unusual key. */
function numbersOf(format, key, hash, usage) {
  // PKCS #8 is (version, algorithm, (version, numbers)). SPKI is (algorithm, a padding byte and (numbers)).
  if (format === "pkcs8") return elements(elements(bytesOf(key))[2]).slice(1);
  if (format === "spki") return elements(elements(bytesOf(key))[1]?.subarray(1));
  const { kty, use = "sig", alg = `RS${hash.slice(4)}`, key_ops = [usage] } = key;
  if (kty !== "RSA" || use !== "sig" || alg !== `RS${hash.slice(4)}` || !key_ops.includes(usage)) return [];
  const texts = [key.n, key.e, key.d, key.p, key.q, key.dp, key.dq, key.qi].filter(Boolean);
  return texts.map((text) => Object(Uint8Array).fromBase64(text, { alphabet: "base64url" }));
}

subtle.importKey = async (/** @type {any[]} */ ...call) => {
  const [format, data, wanted, extractable, usages] = call;
  const hash = nameOf(wanted?.hash);
  const usage = String(usages);
  const isUsual = nameOf(wanted) === nameOf(NAME) && ["SHA-256", "SHA-384", "SHA-512"].includes(hash);
  const numbers = isUsual ? numbersOf(format, data, hash, usage).map(withoutLeadingZeros) : [];
  if (numbers.length !== NUMBERS[usage]) return importKey(...call);
  const modulusLength = bitLength(numbers[0]);
  const key = Object.create(CryptoKey.prototype, {
    type: { value: usage === "sign" ? "private" : "public" },
    extractable: { value: Boolean(extractable) },
    algorithm: { value: { name: NAME, modulusLength, publicExponent: numbers[1].slice(), hash: { name: hash } } },
    usages: { value: [usage] },
  });
  keys.set(key, { hash: `sha${hash.slice(4)}`, numbers, call });
  return key;
};

for (const usage of ["sign", "verify"]) {
  const ofEngine = subtle[usage].bind(subtle);
  /** @type {(algorithm: unknown, key: any, ...data: unknown[]) => Promise<unknown>} */
  subtle[usage] = async (algorithm, key, ...data) => {
    const known = keys.get(key);
    if (!known) return ofEngine(algorithm, key, ...data);
    if (current.job && nameOf(algorithm) === nameOf(NAME) && key.usages[0] === usage) {
      // Web Crypto takes the signature before the message, and the runner after it.
      const call = [known.hash, known.numbers, ...data.map(bytesOf).reverse()];
      const { rsaSign, rsaVerify } = Object(imports).crypto;
      try {
        return usage === "sign" ? new Uint8Array(rsaSign(...call)).buffer : rsaVerify(...call);
      } catch (error) {
        imports.host.log("warn", `RSA is slow for this call: ${Object(error).payload ?? error}`);
      }
    }
    known.ofEngine ??= importKey(...known.call);
    return ofEngine(algorithm, await known.ofEngine, ...data);
  };
}
