// CSV, JSON, XML, URLs, encodings and compression.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
import path from "node:path";
import querystring from "node:querystring";
import { gunzipSync, gzipSync } from "node:zlib";

export function writeCsv(): unknown {
  const cell = (value: unknown) => (/[",\n]/.test(String(value)) ? `"${String(value).replaceAll('"', '""')}"` : value);
  return [["Ada, Inc", 'say "hi"', 1.5, null]].map((row) => row.map(cell).join(",")).join("\r\n");
}

export function readCsv(): unknown {
  return 'id,name\r\n1,"Doe, J"\n2,'.split(/\r?\n/).map((line) => line.split(/,(?=(?:[^"]*"[^"]*")*[^"]*$)/));
}

export function prettyJson(): unknown {
  return JSON.stringify(
    { a: [], b: { c: undefined, d: NaN }, e: new Date(0), f: new Map([[1, 2]]), g: "\u2028\x01" },
    null,
    2,
  );
}

export function reviveJson(): unknown {
  const order = JSON.parse('{"at":"2024-01-02T00:00:00Z","id":12345678901234567890}', (key, value) =>
    key === "at" ? new Date(value) : value,
  );
  return [
    order.at.getTime(),
    String(order.id),
    JSON.stringify({ n: 1n }, (_, v) => (typeof v === "bigint" ? `${v}` : v)),
  ];
}

export function badJsonLines(): unknown {
  return ['{"a":1}', "{a:1}", "[1,]", "", "01", "1.", '"\t"', "\ufeff{}"].map((line) => {
    try {
      return JSON.parse(line);
    } catch (error) {
      return (error as Error).name;
    }
  });
}

export function cloneState(): unknown {
  const state = { at: new Date(0), tags: new Set(["a"]), byId: new Map([[1, { n: 1 }]]), error: new RangeError("no") };
  const copy = structuredClone(state);
  copy.byId.get(1)!.n++;
  return [copy.at, [...copy.tags], [...state.byId], [...copy.byId], String(copy.error)];
}

export function feedTitles(): unknown {
  const xml = "<rss><title>A &#38; B</title><title><![CDATA[C\nD]]></title></rss>";
  return [...xml.matchAll(/<title>(?:<!\[CDATA\[)?(.*?)(?:]]>)?<\/title>/gs)].map((m) =>
    m[1].replace(/&#(\d+);/g, (_, n) => String.fromCharCode(n)),
  );
}

export function urlParts(): unknown {
  const url = new URL("HTTPS://me:p%40ss@Example.com:443/a/../b c?q=é#top");
  return [url, url.origin, url.password, url.port, url.pathname, url.search, url.hash];
}

export function databaseUrl(): unknown {
  const url = new URL("postgres://app:secret@db.example:5432/shop?sslmode=require");
  return [url.protocol, url.username, url.hostname, url.port, url.pathname, url.origin];
}

export function editUrl(): unknown {
  const url = new URL("../items?utm_source=x&page=1", "https://example.com/api/v1/");
  url.searchParams.delete("utm_source");
  url.searchParams.set("q", "a b&c~*");
  url.searchParams.sort();
  url.pathname += "/7";
  return url.href;
}

export function internationalHost(): unknown {
  return new URL("https://Bücher.example/ü").href;
}

export function checkUrls(): unknown {
  return ["example.com", "http://", "mailto:a@b.c", "http://a b/", "https://example.com:99999"].map((s) =>
    URL.canParse(s),
  );
}

export function percentEncoding(): unknown {
  return [
    encodeURIComponent("a b/é!'()"),
    encodeURI("/a b?c=[1]"),
    decodeURIComponent("%F0%9F%98%80"),
    [...new URLSearchParams("a=1+2&a=%zz&b")],
  ];
}

export function oldQuerystring(): unknown {
  return [querystring.stringify({ a: [1, 2], b: "x y" }), querystring.parse("a=1&a=2")];
}

export function objectKeys(): unknown {
  return [path.join("uploads", "2024", "../a.tar.gz"), path.extname("a.tar.gz"), path.basename("/x/y.csv", ".csv")];
}

export function basicAuth(): unknown {
  return `Basic ${Buffer.from("user:pässword").toString("base64")}`;
}

export function pageCursor(): unknown {
  const cursor = Buffer.from(JSON.stringify({ after: "???>>>" })).toString("base64url");
  return [cursor, JSON.parse(Buffer.from(cursor, "base64url").toString())];
}

export function binaryFrame(): unknown {
  const head = Buffer.alloc(4);
  head.writeUInt32BE(Buffer.byteLength("héllo"));
  const frame = Buffer.concat([head, Buffer.from("héllo")]);
  return [frame.toString("hex"), frame.readUInt32BE(0), frame.subarray(4).toString("latin1"), head];
}

export function webBase64(): unknown {
  return [btoa("héllo"), atob("aGk"), btoa(String.fromCharCode(...new TextEncoder().encode("€")))];
}

export function decodeChunks(): unknown {
  const [decoder, bytes] = [new TextDecoder(), new TextEncoder().encode("\ufeffa€b")];
  return [
    decoder.decode(bytes.slice(0, 5), { stream: true }),
    decoder.decode(bytes.slice(5)),
    decoder.decode(new Uint8Array([255, 65])),
  ];
}

export function legacyExports(): unknown {
  return [
    new TextDecoder("latin1").decode(new Uint8Array([99, 97, 102, 233])),
    new TextDecoder("utf-16le").decode(new Uint8Array([255, 254, 104, 0, 172, 32])),
  ];
}

export function packFloats(): unknown {
  const view = new DataView(new ArrayBuffer(12));
  view.setFloat32(0, 0.1);
  view.setBigUint64(4, 2n ** 40n, true);
  return [view.getFloat32(0), [...new Uint8Array(view.buffer)]];
}

export function gzipReport(): unknown {
  return gunzipSync(gzipSync("row\n".repeat(20))).toString();
}

export async function gzipStream(): Promise<unknown> {
  const packed = new Blob(["row\n".repeat(20)]).stream().pipeThrough(new CompressionStream("gzip"));
  return new Response(packed.pipeThrough(new DecompressionStream("gzip"))).text();
}
