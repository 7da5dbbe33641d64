// `localeCompare` and Intl.Collator. The key of a text has the weights of its letters, then accents, then cases.
/** @import { Collation, Locale, Options } from "./tables.js" */
import { addClass, addMethods, remember, reusing } from "./define.js";
import { checkOptions, refuse } from "./locales.js";
import { STEPS } from "./tables.js";

/** @typedef {string[]} Weights For the letter, the accent and the case: text that `<` can compare. */

const SENSITIVITIES = ["base", "accent", "variant"];
const LIGHTEST = "\x01";
const HEAVIEST = "\uffff";
/** From here on, all code points have the same length in UTF-16. */
const FIRST_LETTER = 0x10000;
/** An accent without a letter is heavier than those of any letter. */
const FIRST_LONE_ACCENT = 0x1000;
// ICU has a rule for "l·". As one unit, it isn't in the table, and is refused.
const UNITS = /[lL]·|./gsu;
const NUMERIC_UNITS = /\d+|[lL]·|./gsu;

export function addCollator(/** @type {Record<string, Collation | null>} */ tables) {
  /** @type {(locale: Locale, options: Options) => Record<string, Function>} */
  function make({ id, locale }, options) {
    const table = tables[id] ?? refuse(`the sort order of "${locale}"`, 'Compare with the locale "en".');
    return collator(table, locale, options);
  }
  addClass("Collator", ["compare", "resolvedOptions"], make);
  const collatorOf = reusing(make);
  /** @type {(this: string, other: unknown, tags: unknown, options?: Options) => number} */
  function localeCompare(other, tags, options) {
    return collatorOf(tags, options).compare(this, other);
  }
  addMethods(String, { localeCompare });
}

/** @type {(table: Collation, locale: string, options: Options) => Record<string, Function>} */
function collator(table, locale, options) {
  checkOptions(options, { usage: ["sort"], ignorePunctuation: [false], collation: ["default"] });
  checkOptions(options, { caseFirst: ["false", false], sensitivity: SENSITIVITIES });
  const sensitivity = `${options.sensitivity ?? "variant"}`;
  const numeric = Boolean(options.numeric);
  const keyOf = keyMaker(table, SENSITIVITIES.indexOf(sensitivity) + 1, numeric);
  /** @type {(a: unknown, b: unknown) => number} */
  function compare(a, b) {
    const first = keyOf(`${a}`);
    const second = keyOf(`${b}`);
    if (first === second) return 0;
    return first < second ? -1 : 1;
  }
  const fixed = { ignorePunctuation: false, collation: "default" };
  const resolvedOptions = () => ({ locale, usage: "sort", sensitivity, ...fixed, numeric, caseFirst: "false" });
  return { compare, resolvedOptions };
}

/** @type {(table: Collation, levels: number, numeric: boolean) => (text: string) => string} */
function keyMaker(table, levels, numeric) {
  const keys = new Map();
  const units = new Map();
  const weigh = (/** @type {string} */ unit) => (numeric && /\d/.test(unit) ? ofNumber : ofCharacter)(table, unit);
  return (text) => {
    if (keys.has(text)) return keys.get(text);
    const key = Array(levels).fill("");
    for (const unit of text.normalize().match(numeric ? NUMERIC_UNITS : UNITS) ?? []) {
      const weights = units.get(unit) ?? remember(units, unit, weigh(unit));
      for (let level = 0; level < levels; level++) key[level] += weights[level];
    }
    return remember(keys, text, key.join("\0"));
  };
}

/** @type {(table: Collation, digits: string) => Weights} Numbers sort at the place of "0", the shorter ones first. */
function ofNumber(table, digits) {
  const number = `${BigInt(digits)}`;
  return [ofCharacter(table, "0")[0] + String.fromCharCode(number.length) + number, LIGHTEST, LIGHTEST];
}

/** @type {(table: Collation, one: string) => Weights} */
function ofCharacter(table, one) {
  const at = one.isWellFormed() && !Object.values(STEPS).includes(one) ? table.order.indexOf(one) : -1;
  if (at < 0) return ofExpansion(table, one);
  const letter = table.order.lastIndexOf(STEPS.letter, at);
  const accents = table.order.slice(letter + 1, at).split(STEPS.accent);
  const cases = accents[accents.length - 1].split(STEPS.case);
  const weight = String.fromCodePoint;
  if (letter >= 0) return [weight(FIRST_LETTER + letter), weight(accents.length), weight(cases.length)];
  if (accents.length > 1) return ["", weight(FIRST_LONE_ACCENT + accents.length), weight(cases.length)];
  return ["", "", ""];
}

/** @type {(table: Collation, one: string) => Weights} It sorts just after the letters that it stands for. */
function ofExpansion(table, one) {
  const { letters, accented } = table.expansions[one] ?? refuse(`the sort order of "${one}"`, "Compare with < and >.");
  const [first, ...rest] = [...letters].map((letter) => ofCharacter(table, letter));
  const marks = ["", accented ? HEAVIEST : "", HEAVIEST];
  return marks.map((mark, level) => first[level] + mark + rest.map((weights) => weights[level]).join(""));
}
