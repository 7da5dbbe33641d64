// Reads normal forms and the order of characters from Node.js.
/** @import { Collation } from "../guest/intl/tables.js" */
import { STEPS } from "../guest/intl/tables.js";
import { BLOCKS, characters } from "../unicode.js";

/** Without the characters that are unassigned, or whose weight depends on their neighbours. */
const SORTABLE = /(?![\u0300-\u036f\p{Cn}\p{Co}\p{LOE}\p{sc=Tibt}\u1100-\u11ff])[\0-\uffff\p{Emoji}]/gu;
const HANGUL = /[가-힣]/;
/** @type {Record<string, string>} NFKC doesn't take these apart. */
const LIGATURES = { ß: "ss", ẞ: "SS", æ: "ae", Æ: "AE", œ: "oe", Œ: "OE" };

const matching = (/** @type {RegExp} */ set) => BLOCKS.flatMap((block) => characters(block).match(set) ?? []);

/** @type {(unorm: { nfkd(text: string): string }) => string} The characters that are newer than its tables. */
export function unknownTo(unorm) {
  const unknown = matching(/[\p{M}\p{CWKCF}\u{10500}-\u{16fff}]/gu).filter((one) => {
    // The marks that are ordered last and first show whether it is a mark too.
    const text = `\u0345${one}\u0334`;
    return unorm.nfkd(text) !== text.normalize("NFKD");
  });
  return unknown.join("");
}

/** @type {(locale: string) => Collation | null} Null if one weight for each character isn't enough. */
export function collationTable(locale) {
  const byLetter = new Intl.Collator(locale, { sensitivity: "base" }).compare;
  const byAccent = new Intl.Collator(locale, { sensitivity: "accent" }).compare;
  const byCase = new Intl.Collator(locale, { sensitivity: "variant" }).compare;
  if (hasOtherRules(byCase)) return null;
  /** @type {Collation} */
  const table = { order: "", expansions: {} };
  const normal = matching(SORTABLE).filter((one) => one.normalize() === one);
  let last = "";
  for (const one of normal.sort(byCase)) {
    // U+FFFF sorts last, so this finds a character that counts as `last` and further letters.
    const expands = byLetter(last, one) && byLetter(last, "") && byLetter(one, `${last}\uffff`) < 0;
    if (expands && !HANGUL.test(one)) {
      const letters = LIGATURES[one] ?? one.normalize("NFKC");
      const accented = byAccent(one, letters) !== 0;
      if (letters !== one && byLetter(one, letters) === 0) table.expansions[one] = { letters, accented };
      continue;
    }
    if (byLetter(last, one)) table.order += STEPS.letter;
    else if (byAccent(last, one)) table.order += STEPS.accent;
    else if (byCase(last, one)) table.order += STEPS.case;
    table.order += one;
    last = one;
  }
  return table;
}

function hasOtherRules(/** @type {Intl.Collator["compare"]} */ compare) {
  const letters = [..."abcdefghijklmnopqrstuvwxyzžアー"];
  // Such as "ch" in Czech. U+034F keeps two letters apart.
  const hasGroups = letters.some((a) => letters.some((b) => compare(a + b, `${a}\u034f${b}`) !== 0));
  const readsAccentsBackwards = compare("côte", "coté") < 0;
  const ignoresPunctuation = compare("-", "") === 0;
  return hasGroups || readsAccentsBackwards || ignoresPunctuation;
}
