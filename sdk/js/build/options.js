// How imports are resolved, in the build and in native tests.

const TEXT_FILES = "txt md html hbs handlebars mustache liquid ejs njk css svg xml csv yaml yml sql".split(" ");

/** @satisfies {import("esbuild").BuildOptions} */
export const OPTIONS = {
  bundle: true,
  write: false,
  format: "esm",
  target: "es2023",
  platform: "browser",
  conditions: ["worker", "module"],
  loader: Object.fromEntries(TEXT_FILES.map((extension) => [`.${extension}`, /** @type {const} */ ("text")])),
  sourcesContent: false,
  logLevel: "silent",
};
