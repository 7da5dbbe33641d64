// Further cases of the APIs that the build adds or corrects.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
import nodeCrypto from "node:crypto";

export function bufferEncodings(): unknown {
  const bytes = Buffer.from("\ufeffé?>😀~");
  const names = ["utf8", "hex", "base64", "base64url", "latin1", "utf16le"] as const;
  const texts = names.map((name) => [bytes.toString(name, 3, 9), Buffer.from(bytes.toString(name), name)]);
  return [texts, bytes.equals(new Uint8Array(bytes)), Buffer.byteLength("-_8", "base64url"), `${Buffer.from("")}`];
}

export function rollingHash(): unknown {
  const hash = nodeCrypto.createHash("SHA384").update("ff00", "hex");
  const digests = [hash.copy().digest("hex"), hash.update(Uint16Array.of(1, 2).subarray(1)).digest("hex")];
  return [digests, nodeCrypto.timingSafeEqual(Buffer.from("ab"), Buffer.from("bb"))];
}

export function typeTags(): unknown {
  class Link extends URL {}
  const values = [new Link("https://example.com"), new URLSearchParams(), new Headers(), new FormData()];
  return values.map((value) => [Object.prototype.toString.call(value), value instanceof URL]);
}

export function letterSets(): unknown {
  return ["aÉb".match(new RegExp("[\\p{L}--[a-z]]", "gv")), "Σ ΑΣΣ. Α.Σ.Α".toLowerCase()];
}

export function stripInvisible(): unknown {
  return "a\ud83d b\u{f0001}\u200b😀".replace(/\p{C}/gu, "");
}

export function fractionDigits(): unknown {
  return [0.1, -2 / 3, 1e-7, 12345.678, 7, NaN].map((n) => [n.toString(2), n.toString(3), n.toString(36)]);
}
