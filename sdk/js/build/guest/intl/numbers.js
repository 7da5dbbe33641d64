// The `toLocaleString` of numbers and arrays, and corrections where FormatJS differs from Node.js.
/** @import { Locale, Money, Options } from "./tables.js" */
import { addClass, addMethods, refuseRanges, reusing } from "./define.js";
import { refuse } from "./locales.js";

/** @typedef {new (tag: string, options: Options) => Intl.NumberFormat} FormatClass */

/** ICU looks only at the last 18 digits when it chooses a plural. */
const PLURAL_LIMIT = 1e18;
/** FormatJS lacks the word 京. */
const JAPANESE_LIMIT = 1e16;

/** @type {(FormatJS: FormatClass, tables: Record<string, Money>) => void} */
export function addNumbers(FormatJS, tables) {
  /** @type {(locale: Locale, options: Options) => Record<string, Function>} */
  function make(locale, options) {
    const money = tables[locale.id];
    refuseOptions(locale, money, options);
    return formatter(FormatJS, locale, money, withCurrencyDigits(money, options));
  }
  addClass("NumberFormat", ["format", "formatToParts", "resolvedOptions"], make);
  refuseRanges(Intl.NumberFormat);
  const formatterOf = reusing(make);
  /** @type {(this: number | bigint, tags: unknown, options?: Options) => string} */
  function ofNumber(tags, options) {
    return formatterOf(tags, options).format(this);
  }
  for (const type of [Number, BigInt]) addMethods(type, { toLocaleString: ofNumber });
  for (const type of [Array, Object.getPrototypeOf(Int8Array)]) addMethods(type, { toLocaleString: ofItems });
}

/** @type {(this: number[], tags?: string, options?: Options) => string} The engine's own drops the arguments. */
function ofItems(tags, options) {
  return Array.from(this, (item) => item?.toLocaleString(tags, options)).join();
}

/** @type {(locale: Locale, money: Money, options: Options) => void} */
function refuseOptions({ id }, money, options) {
  const { style, unit, notation, compactDisplay, currencyDisplay, currencySign = "standard" } = options;
  if (style === "unit" && `${unit}`.startsWith("percent")) refuse('the unit "percent"', 'Use style: "percent".');
  if (notation !== "compact") return;
  if (compactDisplay === "long" && /^(fr|it)\b/.test(id)) refuse(`long numbers in "${id}"`, 'Use "short".');
  if (style !== "currency" || currencyDisplay === "name") return;
  if (compactDisplay === "long" || !money.compactSigns.includes(`${currencySign}`)) {
    refuse(`this form of compact money in "${id}"`, "Format a compact number, and add the currency.");
  }
}

/** @type {(money: Money, options: Options) => Options} FormatJS has other defaults for some currencies. */
function withCurrencyDigits(money, options) {
  if (options.style !== "currency") return options;
  const { minimumFractionDigits: min, maximumFractionDigits: max, notation = "standard" } = options;
  if (notation !== "standard" && !money.digitsInAllNotations) return options;
  // Compact numbers have their own rounding, which any limit would turn off.
  if (notation === "compact" && min === undefined && max === undefined) return options;
  const digits = money.digits[`${options.currency}`.toUpperCase()];
  if (digits === undefined) return options;
  return {
    __proto__: options,
    minimumFractionDigits: min === undefined ? Math.min(digits, Number(max ?? digits)) : min,
    maximumFractionDigits: max === undefined ? Math.max(digits, Number(min ?? digits)) : max,
  };
}

/** @type {(FormatJS: FormatClass, locale: Locale, money: Money, options: Options) => Record<string, Function>} */
function formatter(FormatJS, { tag, subtags }, money, options) {
  const plain = new FormatJS(tag, options);
  /** @type {Intl.NumberFormat | undefined} */
  let stripping;
  const { style, notation, roundingMode, currencyDisplay, currencySign } = plain.resolvedOptions();
  // FormatJS chooses the exponent without the sign, and would give "-1000K".
  const needsSign = notation !== "standard" && /ceil|floor/i.test(roundingMode);
  const hasName = style === "unit" || (style === "currency" && currencyDisplay === "name");
  const isTight = style === "currency" && !hasName && money.tightSigns.includes(`${currencySign}`);
  function formatToParts(/** @type {number} */ value) {
    if (hasName) refuseFrom(PLURAL_LIMIT, value);
    if (notation === "compact" && subtags.language === "ja") refuseFrom(JAPANESE_LIMIT, value);
    if (needsSign && value < 0)
      refuse(`"${roundingMode}" for negative ${notation} numbers`, 'Use "trunc" or "expand".');
    let parts = plain.formatToParts(value);
    // FormatJS keeps the zeros at the end of a string such as "1.50".
    if (typeof value !== "number" && parts.some(({ type }) => type === "fraction")) {
      stripping ??= new FormatJS(tag, { __proto__: options, trailingZeroDisplay: "stripToMinimum" });
      parts = stripping.formatToParts(value);
    }
    const dropsSpace = isTight && !parts.some(({ type }) => type === "integer");
    return dropsSpace ? parts.filter((part) => part.value !== "\u00a0") : parts;
  }
  function format(/** @type {number} */ value) {
    return formatToParts(value).reduce((text, part) => text + part.value, "");
  }
  return { format, formatToParts, resolvedOptions: () => plain.resolvedOptions() };
}

/** @type {(limit: number, value: unknown) => void} */
function refuseFrom(limit, value) {
  const size = Math.abs(Number(value));
  if (size >= limit && size < Infinity) refuse(`words for numbers from ${limit.toExponential()}`, "Use a larger unit.");
}

export function correctPlurals() {
  const plain = Intl.PluralRules.prototype.select;
  /** @type {(this: Intl.PluralRules, value: number) => string} */
  function select(value) {
    refuseFrom(PLURAL_LIMIT, value);
    return plain.call(this, Number(value));
  }
  addMethods(Intl.PluralRules, { select });
}

/** ICU rounds to hundredths when it looks for a word: -1.004 days are "yesterday". */
export function correctRelativeTimes() {
  const { format, formatToParts } = Intl.RelativeTimeFormat.prototype;
  for (const [name, plain] of Object.entries({ format, formatToParts })) {
    /** @type {(this: Intl.RelativeTimeFormat, value: number, unit: Intl.RelativeTimeFormatUnit) => unknown} */
    function rounding(value, unit) {
      const whole = Math.round(value);
      const isWord = Math.abs(value - whole) < 0.005 && formatToParts.call(this, whole, unit).length === 1;
      return Reflect.apply(plain, this, [isWord ? whole : value, unit]);
    }
    addMethods(Intl.RelativeTimeFormat, { [name]: rounding });
  }
}
