// `normalize`, and the case of letters in a locale.
import { addMethods } from "./define.js";
import { firstTag, refuse } from "./locales.js";

const ASCII = /^[ -~]*$/;
const ALREADY_NFC = /^[ -\u02ffЀ-ѿ一-鿿]*$/;
/** Marks that aren't above the letter may stand between it and its dot. */
const DOTTED_I = /İ|I([\u0315-\u033c]*)\u0307/g;

/** @type {(unorm: Record<string, (text: string) => string>, unknown: string) => void} */
export function addNormalize(unorm, unknown) {
  /** @this {unknown} */
  function normalize(form = "NFC") {
    const text = `${this}`;
    if (!/^NFK?[CD]$/.test(form)) throw new RangeError("The normalization form should be one of NFC, NFD, NFKC, NFKD.");
    if ((form === "NFC" ? ALREADY_NFC : ASCII).test(text)) return text;
    for (const one of text) {
      if (one.isWellFormed() && unknown.includes(one)) refuse(`the normal form of "${one}"`, "Remove the character.");
    }
    return unorm[form.toLowerCase()](text);
  }
  addMethods(String, { normalize });
}

export function addCases() {
  addMethods(String, {
    toLocaleUpperCase(/** @type {unknown} */ tags) {
      if (isIn(tags, ["el", "lt"])) refuse(`upper case for "${tags}"`, "Use toUpperCase().");
      if (!isIn(tags, ["az", "tr"])) return `${this}`.toUpperCase();
      return `${this}`.replaceAll("i", "İ").toUpperCase();
    },
    toLocaleLowerCase(/** @type {unknown} */ tags) {
      if (isIn(tags, ["lt"])) refuse(`lower case for "${tags}"`, "Use toLowerCase().");
      if (!isIn(tags, ["az", "tr"])) return `${this}`.toLowerCase();
      return `${this}`.replace(DOTTED_I, "i$1").replaceAll("I", "ı").toLowerCase();
    },
  });
}

/** @type {(tags: unknown, languages: string[]) => boolean} */
function isIn(tags, languages) {
  return languages.includes(firstTag(tags).toLowerCase().split("-")[0]);
}
