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

export function malformedHex(): unknown {
  return ["1g", "aB1", "a", "0xab", " a", "-1", "abzz11"].map((text) => Buffer.from(text, "hex"));
}

export function bufferWithPlainBytes(): unknown {
  const bytes = Buffer.from("abcdefgh");
  const target = new Uint8Array(3);
  return [bytes.copy(target.subarray(1)), target, bytes.includes(Uint8Array.of(98)), `${bytes.readBigUint64BE()}`];
}

export function messageArguments(): unknown {
  const url = "https://EXAMPLE.com:443/a/../b c";
  const requests: object[] = [{ body: "" }, { method: "a b" }, { method: "trace" }, { redirect: "no" }, { signal: {} }];
  const responses: object[] = [{ status: 99 }, { status: 204 }, { status: "201" }, { statusText: "a\nb" }];
  const makers = [
    ...[url, "/a", "https://a:b@example.com"].map((text) => () => new Request(text).url),
    ...requests.map((init) => () => new Request(url, init).url),
    ...responses.map((init) => () => new Response("", init).status),
    () => new Request(url, { headers: { "a b": "c" } }).url,
    () => new Response("", { headers: { a: "€" } }).status,
    () => Response.json(undefined).status,
    () => Response.redirect(url, 200).status,
    () => Response.error().clone().status,
  ];
  return makers.map((make) => {
    try {
      return make();
    } catch (error) {
      return (error as Error).name;
    }
  });
}

export function immediates(): unknown {
  return new Promise((resolve) => {
    clearImmediate(setImmediate(resolve, "cleared"));
    setImmediate(resolve, "kept");
  });
}

export function cloneVariables(): unknown {
  return structuredClone(process.env).SHOP_REGION;
}

// The library has these names too.
export function namesWithMixins(): unknown {
  const tagged = (_tag: unknown): any => Error;
  class Timeout extends tagged("{") {}
  class Message extends tagged(tagged(class {})) {}
  class Exchange extends (function () {} as any) {}
  return [Timeout.name, Message.name, Exchange.name];
}
