// Reads normal forms, currency signs and the order of characters from the ICU of Node.js.
import { BLOCKS, characters } from "../unicode.js";

const matching = (/** @type {RegExp} */ set) => BLOCKS.flatMap((block) => characters(block).match(set) ?? []);

/** @param {{ nfkd(text: string): string }} unorm Returns the characters that are newer than its tables. */
export function unknownTo(unorm) {
  const differs = (/** @type {string} */ text) => unorm.nfkd(text) !== text.normalize("NFKD");
  return matching(/[\p{M}\p{CWKCF}\u{10500}-\u{16fff}]/gu).filter((one) => differs(`\u0345${one}\u0334`));
}

export const currencyData = (/** @type {string} */ locale) =>
  Intl.supportedValuesOf("currency").map((currency) => {
    const parts = (/** @type {any} */ currencyDisplay) =>
      new Intl.NumberFormat(locale, { style: "currency", currency, currencyDisplay }).formatToParts(1);
    const part = (display = "symbol", wanted = "currency") => parts(display).find(({ type }) => type === wanted)?.value;
    return [currency, { symbol: part(), narrow: part("narrowSymbol"), digits: part("code", "fraction")?.length ?? 0 }];
  });

/** @param {string} locale In `order`, \0 starts a letter, \1 an accent and \2 a case. */
export function collationData(locale) {
  const levels = /** @type {const} */ (["base", "accent", "variant"]);
  const [base, accent, variant] = levels.map((sensitivity) => new Intl.Collator(locale, { sensitivity }).compare);
  // One weight for each character can't express contractions, such as "ch" in Czech. U+034F prevents them.
  const contracts = matching(/[a-zžアー]/gu).some((a, _, all) => all.some((b) => variant(a + b, `${a}\u034f${b}`)));
  if (contracts || variant("côte", "coté") < 0 || !variant("-", "")) return null;
  const all = matching(/(?![\u0300-\u036f\p{Cn}\p{Co}\p{LOE}\p{sc=Tibt}\u1100-\u11ff])[\cC-\uffff\p{Emoji}]/gu);
  let [order, last, expansions] = ["", "", /** @type {Record<string, [string, number]>} */ ({})];
  for (const one of all.filter((one) => one.normalize() === one).sort(variant)) {
    const level = [base, accent, variant].findIndex((compare) => compare(last, one));
    // U+FFFF sorts last, so this finds a character that counts as several letters.
    if (level === 0 && base(last, "") && base(one, `${last}\uffff`) < 0 && !/[가-힣]/.test(one)) {
      const text = { ß: "ss", ẞ: "SS", æ: "ae", Æ: "AE", œ: "oe", Œ: "OE" }[one] ?? one.normalize("NFKC");
      if (text !== one && !base(one, text)) expansions[one] = [text, accent(one, text)];
    } else [order, last] = [order + (level < 0 ? "" : String.fromCharCode(level)) + one, one];
  }
  return { order, expansions };
}
