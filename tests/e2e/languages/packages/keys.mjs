// Prints new keys, and what Node.js computes with them.
import { generateKeyPairSync, pbkdf2Sync, sign } from "node:crypto";

const [{ privateKey, publicKey }, short] = [2048, 1024].map((modulusLength) =>
  generateKeyPairSync("rsa", { modulusLength }),
);
const encode = (/** @type {object} */ value) => Buffer.from(JSON.stringify(value)).toString("base64url");
const tokens = [256, 384, 512].map((bits) => {
  const text = `${encode({ alg: `RS${bits}`, typ: "JWT" })}.${encode({ sub: "a" })}`;
  return [`RS${bits}`, `${text}.${sign(`sha${bits}`, Buffer.from(text), privateKey).toString("base64url")}`];
});
const keys = {
  pkcs1: privateKey.export({ type: "pkcs1", format: "pem" }),
  pkcs8: privateKey.export({ type: "pkcs8", format: "pem" }),
  spki: publicKey.export({ type: "spki", format: "pem" }),
  jwk: privateKey.export({ format: "jwk" }),
  short: short.publicKey.export({ format: "jwk" }),
  ofShort: [...sign("sha256", new Uint8Array(1), short.privateKey)],
  tokens: Object.fromEntries(tokens),
  derived: ["sha1", "sha256", "sha384", "SHA512"].map((hash) => [
    hash,
    pbkdf2Sync("pw", "salt", 1000, 70, hash).toString("hex"),
  ]),
};
console.log(JSON.stringify(keys));
