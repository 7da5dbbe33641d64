// Reads from Node.js what FormatJS would do differently with money.
/** @import { Money, Options } from "../guest/intl/tables.js" */

const SIGNS = ["standard", "accounting"];

/** @type {(locale: string, options: Options) => Intl.NumberFormat} */
const formatOf = (locale, options) => new Intl.NumberFormat(locale, { style: "currency", currency: "USD", ...options });

/** @type {(locale: string) => Money} */
export function moneyTable(locale) {
  const digitsOf = (/** @type {Options} */ options) =>
    formatOf(locale, options).resolvedOptions().minimumFractionDigits;
  return {
    digits: Object.fromEntries(
      Intl.supportedValuesOf("currency").map((currency) => [currency, digitsOf({ currency })]),
    ),
    digitsInAllNotations: digitsOf({ notation: "scientific" }) === digitsOf({}),
    compactSigns: SIGNS.filter((currencySign) => hasPlainCompactMoney(locale, currencySign)),
    tightSigns: SIGNS.filter((currencySign) => !formatOf(locale, { currencySign }).format(Infinity).includes("\u00a0")),
  };
}

/**
 * FormatJS puts a compact number into the usual pattern for money. ICU has separate patterns, which can differ.
 * @type {(locale: string, currencySign: string) => boolean}
 */
function hasPlainCompactMoney(locale, currencySign) {
  const usual = formatOf(locale, { currencySign, maximumFractionDigits: 0 });
  const compact = formatOf(locale, { currencySign, notation: "compact" });
  return [-2e6, 2e3, 2e4, 2e5, 2e6, 2e7, 2e8, 2e9, 2e10, 2e11, 2e12].every((amount) => {
    const number = Math.abs(amount).toLocaleString(locale, { notation: "compact" });
    const texts = usual
      .formatToParts(Math.sign(amount))
      .map(({ type, value }) => (type === "integer" ? number : value));
    return texts.join("") === compact.format(amount);
  });
}

/** @type {(locale: string, currencies: Record<string, object>) => void} Changes the locale data of FormatJS. */
export function correctSymbols(locale, currencies) {
  for (const [currency, entry] of Object.entries(currencies)) {
    const [symbol, narrow] = ["symbol", "narrowSymbol"].map((currencyDisplay) => {
      const parts = formatOf(locale, { currency, currencyDisplay }).formatToParts(1);
      return parts.find(({ type }) => type === "currency")?.value;
    });
    Object.assign(entry, { symbol, narrow });
  }
}
