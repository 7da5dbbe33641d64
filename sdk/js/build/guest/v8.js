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
  const size = Math.abs(Number(this));
  let rest = size % 1;
  if (!radix || !rest || Number(radix) === 10) return text;
  // Half the distance to the next number.
  let error = Math.max(2 ** Math.floor(Math.log2(size)) * (Number.EPSILON / 2), Number.MIN_VALUE);
  let digits = 0n;
  let count = 0;
  while (rest >= error && !(rest > 0.5 && rest + error > 1)) {
    digits = digits * BigInt(radix) + BigInt(Math.floor(rest * radix));
    rest = (rest * radix) % 1;
    error *= radix;
    count++;
  }
  return `${text.split(".")[0]}.${(digits + BigInt(rest > 0.5)).toString(radix).padStart(count, "0")}`;
};

for (const name of /** @type {const} */ (["toString", "toTimeString"])) {
  const real = Date.prototype[name];
  Date.prototype[name] = function () {
    return real.call(this).replace("(UTC)", "(Coordinated Universal Time)");
  };
}
