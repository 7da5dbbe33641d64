// Gives the results of Node.js where the standard leaves a choice, or where the engine lacks Unicode tables.

// Node.js passes the later element first. That orders the ties of `a.day > b.day ? 1 : -1`, and not of a subtraction.
const SUBTRACTION = /^\(\w+,\w+\)=>[\w.]+-[\w.]+$/;
/** @type {(compare: any) => ((a: unknown, b: unknown) => number)} */
const swapped = (compare) =>
  typeof compare !== "function" || SUBTRACTION.test(compare) ? compare : (a, b) => -compare(b, a);
const { sort, toSorted } = Array.prototype;
Array.prototype.sort = function (compare) {
  return sort.call(this, swapped(compare));
};
Array.prototype.toSorted = function (compare) {
  return toSorted.call(this, swapped(compare));
};

// A sigma has another form at the end of a word. Accents and some punctuation don't end a word.
const SIGMA = /(?<=(.)[\u0300-\u036f'.:·’]*)Σ(?=[\u0300-\u036f'.:·’]*(.?))/gu;
const { toLowerCase } = String.prototype;
const hasCase = (/** @type {string} */ letter) => toLowerCase.call(letter) !== letter.toUpperCase();
String.prototype.toLowerCase = function () {
  const lower = toLowerCase.call(this);
  if (!lower.includes("σ")) return lower;
  return toLowerCase.call(`${this}`.replace(SIGMA, (_, last, next) => (hasCase(last) && !hasCase(next) ? "ς" : "σ")));
};

// Node.js computes the digits of a fraction in floating point, until they identify the number.
const digitsOf = Number.prototype.toString;
Number.prototype.toString = function (radix) {
  const text = digitsOf.call(this, radix);
  if (!radix || !(+this % 1) || +radix === 10) return text;
  let [rest, digits, count] = [Math.abs(+this) % 1, 0n, 0];
  let error = 2 ** Math.max(Math.floor(Math.log2(Math.abs(+this))) - 53, -1074);
  for (; rest >= error && !(rest > 0.5 && rest + error > 1); count++) {
    digits = digits * BigInt(radix) + BigInt(Math.floor(rest * radix));
    [rest, error] = [(rest * radix) % 1, error * radix];
  }
  return `${text.split(".")[0]}.${(digits + BigInt(rest > 0.5)).toString(radix).padStart(count, "0")}`;
};

for (const name of /** @type {const} */ (["toString", "toTimeString"])) {
  const real = Date.prototype[name];
  Date.prototype[name] = function () {
    return real.call(this).replace("(UTC)", "(Coordinated Universal Time)");
  };
}
