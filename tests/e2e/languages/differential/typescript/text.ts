// Text, regular expressions and sorting.
// biome-ignore-all lint: the programs keep the habits of ordinary code.
import { format } from "node:util";

export function slug(): unknown {
  return "Crème Brûlée & Ångström!"
    .normalize("NFKD")
    .replace(/\p{Diacritic}/gu, "")
    .toLowerCase()
    .replace(/[^a-z0-9]+/g, "-");
}

export function cases(): unknown {
  return ["straße".toUpperCase(), "ΟΔΟΣ".toLowerCase(), "élan vital".replace(/(^|\s)\p{L}/gu, (s) => s.toUpperCase())];
}

export function turkishCase(): unknown {
  return ["istanbul".toLocaleUpperCase("tr"), "ISPARTA".toLocaleLowerCase("tr-TR")];
}

export function truncate(): unknown {
  const text = "Thanks 👍🏽 a lot";
  return [text.length, [...text].slice(0, 8).join(""), JSON.stringify(text.slice(0, 8)), text.codePointAt(7)];
}

export function graphemes(): unknown {
  return [...new Intl.Segmenter("en").segment("a👨‍👩‍👧🇫🇷")].map((part) => part.segment);
}

export function template(): unknown {
  const values: Record<string, string> = { name: "Ada", total: "$&5" };
  return "Hi {{ name }}, {{total}} {{other}}".replace(/{{\s*(\w+)\s*}}/g, (whole, key) => values[key] ?? whole);
}

export function maskCard(): unknown {
  return ["4242424242424242".replace(/\d(?=\d{4})/g, "*"), "42".padStart(8, "0"), "\ufeff x\u00a0".trim()];
}

export function logLines(): unknown {
  const log = "GET /a 200 12ms\nPOST /b 503 1500ms";
  return [...log.matchAll(/^(?<method>[A-Z]+) (?<path>\S+) (?<status>\d+)/gm)].map((m) => ({
    ...m.groups,
    at: m.index,
  }));
}

export function snakeCase(): unknown {
  return ["userID", "parseHTTPResponse"].map((s) =>
    s.replace(/(?<=[a-z])(?=[A-Z])|(?<=[A-Z])(?=[A-Z][a-z])/g, "_").toLowerCase(),
  );
}

export function emails(): unknown {
  return ["a@b.co", "a b@c.d", "zoë@例え.jp", "a@b.co\n"].map((s) => /^[^\s@]+@[^\s@]+\.[^\s@]+$/.test(s));
}

export function stripEmoji(): unknown {
  return ["ship 🚀 it ✅".replace(/\p{Extended_Pictographic}/gu, ""), "id 東京 7".match(/\p{Script=Han}+/u)];
}

export function legacyGroups(): unknown {
  return /order-(\d+)/.test("re: order-77") ? RegExp.$1 : null;
}

export function tokenize(): unknown {
  const token = /\s*(\d+|[-+*()])/dy;
  const found = [];
  for (let m; (m = token.exec("12 + (3*4)"));) found.push([m[1], m.indices![1]]);
  return found;
}

export function plurals(): unknown {
  const rules = new Intl.PluralRules("en", { type: "ordinal" });
  return [1, 2, 3, 11, 22].map((n) => rules.select(n));
}

export function listOfNames(): unknown {
  return new Intl.ListFormat("en").format(["Ada", "Grace", "Linus"]);
}

export function printf(): unknown {
  return format("%s has %d items: %j", "cart", 2, { a: 1 });
}

export function sortNames(): unknown {
  return ["Zoë", "adam", "Émile", "Adam", "eve", "O'Neil", "Øyvind", "_x", "de la Cruz"].sort((a, b) =>
    a.localeCompare(b),
  );
}

export function sortFiles(): unknown {
  return ["file10", "File2", "file1"].sort(new Intl.Collator("en", { numeric: true, sensitivity: "base" }).compare);
}

export function stableSort(): unknown {
  return Array.from({ length: 40 }, (_, id) => ({ id, rank: (id * 7) % 3 }))
    .sort((a, b) => b.rank - a.rank)
    .map((row) => row.id);
}

export function sortWithoutTies(): unknown {
  const rows = Array.from({ length: 14 }, (_, id) => ({ id, day: `2024-01-0${1 + (id % 3)}` }));
  return [rows.toSorted((a, b) => (a.day > b.day ? 1 : -1)), rows.toSorted((a, b) => (a.day < b.day ? -1 : 1))].map(
    (all) => all.map((row) => row.id),
  );
}

export function defaultSort(): unknown {
  return [
    [10, 9, 1, undefined, null].sort(),
    [...new Float64Array([10, 9, -1]).sort()],
    [1, 2, 3].findLast((n) => n < 3),
  ];
}

export function groupOrders(): unknown {
  const totals: Record<string, number> = {};
  for (const [key, n] of [
    ["b", 1],
    ["10", 2],
    ["2", 3],
    ["b", 4],
  ] as const)
    totals[key] = (totals[key] ?? 0) + n;
  return [Object.entries(totals), [...new Set([3, 1, 3, NaN, NaN])], [[1, [2]], [3]].flat(2)];
}
