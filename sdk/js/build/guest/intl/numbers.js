// The `toLocaleString` of numbers and arrays, and corrections where FormatJS differs from Node.js.
import { localeOf, method, refuse, service } from "./locales.js";

/** @type {(Base: any, currencies: Record<string, Map<string, { digits: number }>>) => void} */
export function addNumbers(Base, currencies) {
  const formatOf = service("NumberFormat", (tags, options) => {
    const { minimumFractionDigits: min, maximumFractionDigits: max, notation = "standard", style, unit } = options;
    const [{ id }, code] = [localeOf(tags), `${options.currency}`.toUpperCase()];
    if (/^percent/.test(unit)) refuse('the unit "percent"', 'Use style: "percent".');
    if (options.compactDisplay === "long" && /^(fr|it)\b/.test(id)) refuse(`long numbers in "${id}"`, 'Use "short".');
    const money = style === "currency" && currencies[id].get(code);
    if (money) Object.assign(Base.localeData[id].currencies[code] ?? {}, money);
    if (!money || (notation !== "standard" && typeof min === typeof max)) return new Base(tags, options);
    if (notation !== "standard") refuse(`default digits for ${notation} money`, "Set the minimum and the maximum.");
    const [least, most] = [min ?? Math.min(money.digits, max ?? 9), max ?? Math.max(money.digits, min ?? 0)];
    return new Base(tags, { ...options, minimumFractionDigits: least, maximumFractionDigits: most });
  });
  Object.assign(Intl.NumberFormat, { prototype: Base.prototype });
  for (const name of ["formatRange", "formatRangeToParts"]) method(Base, name, () => refuse(name, "Format each end."));
  for (const type of [Number, BigInt]) method(type, "toLocaleString", (n, tags, set) => formatOf(tags, set).format(n));
  for (const type of [Array, Object.getPrototypeOf(Int8Array)]) {
    method(type, "toLocaleString", (items, ...rest) => [...items].map((item) => item?.toLocaleString(...rest)).join());
  }
}

/** ICU takes -1.004 days for "yesterday". */
export const snap = (/** @type {any} */ Base, name = "", { [name]: plain, formatToParts } = Base.prototype) =>
  method(Base, name, (self, n, unit) => {
    const isWord = Math.abs(n - Math.round(n)) < 0.005 && formatToParts.call(self, Math.round(n), unit).length === 1;
    return plain.call(self, isWord ? Math.round(n) : n, unit);
  });
