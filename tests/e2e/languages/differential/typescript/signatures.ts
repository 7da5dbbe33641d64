// Hashes and signatures.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
import { createCipheriv, createHash, createHmac, randomBytes, randomUUID, timingSafeEqual } from "node:crypto";

const utf8 = (text: string) => new TextEncoder().encode(text);
const hex = (bytes: ArrayBuffer) => [...new Uint8Array(bytes)].map((b) => b.toString(16).padStart(2, "0")).join("");

export function contentHash(): unknown {
  return createHash("sha256").update("order:").update("42é").digest("hex");
}

export function gravatar(): unknown {
  return [createHash("md5").update("ada@example.com").digest("hex"), createHash("sha1").update("x").digest("base64")];
}

export function verifyWebhook(): unknown {
  const signature = createHmac("sha256", "whsec_1").update('1700000000.{"id":1}').digest();
  return [signature.toString("hex"), timingSafeEqual(signature, Buffer.from(signature.toString("hex"), "hex"))];
}

export function signJwt(): unknown {
  const body = [{ alg: "HS512" }, { sub: "1" }]
    .map((part) => Buffer.from(JSON.stringify(part)).toString("base64url"))
    .join(".");
  return `${body}.${createHmac("sha512", "secret").update(body).digest("base64url")}`;
}

export function tokenShapes(): unknown {
  return [randomBytes(16).toString("hex").length, randomUUID()[14]];
}

export function encryptField(): unknown {
  const cipher = createCipheriv("aes-256-gcm", new Uint8Array(32), new Uint8Array(12));
  return cipher.update("secret", "utf8", "hex") + cipher.final("hex") + cipher.getAuthTag().toString("hex");
}

export async function webDigests(): Promise<unknown> {
  return Promise.all(
    ["SHA-1", "SHA-256", "SHA-512"].map(async (name) => hex(await crypto.subtle.digest(name, utf8("abc")))),
  );
}

export async function webHmac(): Promise<unknown> {
  const key = await crypto.subtle.importKey("raw", utf8("key"), { name: "HMAC", hash: "SHA-256" }, false, [
    "sign",
    "verify",
  ]);
  const signature = await crypto.subtle.sign("HMAC", key, utf8("body"));
  return [hex(signature), await crypto.subtle.verify("HMAC", key, signature, utf8("other"))];
}

export async function deriveKey(): Promise<unknown> {
  const key = await crypto.subtle.importKey("raw", utf8("password"), "PBKDF2", false, ["deriveBits"]);
  return hex(
    await crypto.subtle.deriveBits({ name: "PBKDF2", hash: "SHA-256", salt: utf8("salt"), iterations: 100 }, key, 256),
  );
}

export function webRandomShapes(): unknown {
  return [/^[0-9a-f-]{36}$/.test(crypto.randomUUID()), crypto.getRandomValues(new Uint32Array(3)).length];
}

export function rolloutBucket(): unknown {
  return utf8("user-42").reduce((hash, byte) => Math.imul(hash ^ byte, 16777619) >>> 0, 2166136261) % 100;
}
