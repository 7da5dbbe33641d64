// `normalize`, `localeCompare` and Intl.Collator, on the tables of ../../intl/text.js.
import { check, localeOf, memoized, method, refuse, service } from "./locales.js";

export function addNormalize(/** @type {Record<string, Function>} */ unorm, /** @type {string} */ unknown) {
  method(String, "normalize", (text, form = "NFC") => {
    if (!/^NFK?[CD]$/.test(form)) throw new RangeError("The normalization form should be one of NFC, NFD, NFKC, NFKD.");
    if ((form === "NFC" ? /^[ -\u02ffЀ-ѿ一-鿿]*$/ : /^[ -~]*$/).test(text)) return `${text}`;
    for (const one of text) if (unknown.includes(one)) refuse(`the normal form of "${one}"`, "Remove the character.");
    return unorm[form.toLowerCase()](text);
  });
}

/** @type {(data: any, one: string) => string[]} The weights of a character's letter, accent and case. */
function weigh(data, one, at = one < "\x03" ? 0 : data.order.indexOf(one)) {
  if (at < 0 || !one.isWellFormed()) {
    const [text, accent] = data.expansions[one] ?? refuse(`the sort order of "${one}"`, "Compare with < and >.");
    const [first, ...rest] = [...text].map((part) => weigh(data, part));
    return ["", accent ? "\uffff" : "", "\uffff"].map((mark, n) => first[n] + mark + rest.map((w) => w[n]).join(""));
  }
  const letter = data.order.lastIndexOf("\0", at);
  const accents = data.order.slice(letter + 1, at).split("\x01");
  const weights = [letter + 0x10000, accents.length + (letter < 0 ? 0x1000 : 0), accents.at(-1).split("\x02").length];
  return weights.map((weight, n) => (letter >= 0 || (n && accents.length > 1) ? String.fromCodePoint(weight) : ""));
}

export function addCollator(/** @type {Record<string, object | null>} */ all) {
  const collatorOf = service("Collator", (tags, options) => {
    const [{ id, locale }, { sensitivity = "variant", numeric = false }] = [localeOf(tags), options];
    const data = all[id] ?? refuse(`the sort order of "${locale}"`, 'Compare with the locale "en".');
    const fixed = { usage: "sort", ignorePunctuation: false, collation: "default", caseFirst: "false" };
    check(options, { ...fixed, sensitivity: ["base", "accent", "variant"] });
    const number = (digits = "") => [weigh(data, "0")[0] + String.fromCharCode(digits.length) + digits, "\x01", "\x01"];
    const weights = memoized((unit) => (numeric && /\d/.test(unit) ? number(`${BigInt(unit)}`) : weigh(data, unit)));
    const keyOf = memoized((text) => {
      const key = sensitivity === "base" ? [""] : sensitivity === "accent" ? ["", ""] : ["", "", ""];
      for (const unit of `${text}`.normalize().match(numeric ? /\d+|[lL]·|./gsu : /[lL]·|./gsu) ?? []) {
        for (let level = 0, own = weights(unit); level < key.length; level++) key[level] += own[level];
      }
      return key.join("\0");
    });
    /** @type {(a: unknown, b: unknown) => number} */
    const compare = (a, b) => (keyOf(`${a}`) < keyOf(`${b}`) ? -1 : +(keyOf(`${a}`) > keyOf(`${b}`)));
    return { compare, resolvedOptions: () => ({ locale, ...fixed, sensitivity, numeric }) };
  });
  method(String, "localeCompare", (text, other, tags, options) => collatorOf(tags, options).compare(text, other));
}
