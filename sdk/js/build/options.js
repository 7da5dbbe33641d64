// How imports are resolved, in the build and in native tests.
import { readFileSync } from "node:fs";
import { axios } from "./axios.js";

const TEXT_FILES = "txt md html hbs handlebars mustache liquid ejs njk css svg xml csv yaml yml sql".split(" ");

/** @type {import("esbuild").Plugin} The AWS SDK reads XML with `DOMParser` in browsers. Its other parser is plain code. */
const AWS_XML = {
  name: "aws-xml",
  setup: (build) =>
    build.onLoad({ filter: /@aws-sdk.xml-builder.*xml-parser\.browser\.js$/ }, ({ path }) => ({
      contents: readFileSync(path.replace(/browser\.js$/, "js")),
    })),
};

/** @satisfies {import("esbuild").BuildOptions} */
export const OPTIONS = {
  bundle: true,
  write: false,
  format: "esm",
  target: "es2023",
  platform: "browser",
  conditions: ["worker", "module"],
  loader: Object.fromEntries(TEXT_FILES.map((extension) => [`.${extension}`, /** @type {const} */ ("text")])),
  plugins: [AWS_XML, axios],
  sourcesContent: false,
  logLevel: "silent",
};
