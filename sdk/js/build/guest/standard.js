// Standard features that the engine lacks and that packages use.

/** @type {Record<string, string>} From ../unicode.js. */
// @ts-expect-error: bundle.js wraps the bundle in a function with this parameter.
const classes = __unicode;

/** @param {unknown[]} values The arguments of `RegExp`. */
function withoutProperties(values) {
  const [pattern, flags] = values;
  if (typeof pattern !== "string" || !/[uv]/.test(String(flags ?? ""))) return values;
  let isInClass = false;
  const plain = pattern.replace(/\\[pP]\{[\w=]+\}|\\.|[[\]]/g, (token) => {
    if (token.length === 1) isInClass = token === "[";
    if (!classes[token]) return token;
    return isInClass ? classes[token] : `[${classes[token]}]`;
  });
  return [plain, flags];
}

// The build turns each literal with a `\p{...}` into a call of `RegExp`.
if (Object.keys(classes).length > 0) {
  globalThis.RegExp = new Proxy(RegExp, {
    apply: (target, _, values) => Reflect.apply(target, undefined, withoutProperties(values)),
    construct: (target, values, subclass) => Reflect.construct(target, withoutProperties(values), subclass),
  });
}

URL.parse ??= (url, base) => {
  try {
    return base === undefined ? new URL(url) : new URL(url, base);
  } catch {
    return null;
  }
};
URL.canParse ??= (url, base) => URL.parse(url, base) !== null;
