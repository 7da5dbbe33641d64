// axios reads every response as UTF-8 outside of Node.js. So a request with another `responseEncoding` must throw.
import { readFileSync } from "node:fs";

/** Every request passes through this function, after its interceptors. */
const DISPATCH = /function dispatchRequest\((\w+)\) \{/;

/**
 * Its source goes into axios, so it can use nothing else of this file.
 * @param {{ responseEncoding?: string, responseType?: string }} config
 */
function checkEncoding({ responseEncoding, responseType }) {
  const isText = responseType !== "arraybuffer" && responseType !== "stream";
  if (!isText || !responseEncoding || /^utf-?8$/i.test(responseEncoding)) return;

  const remedy = `pass responseType: "arraybuffer", and call Buffer.from(data).toString("${responseEncoding}")`;
  throw new TypeError(`axios can read only UTF-8 in a job, got responseEncoding "${responseEncoding}": ${remedy}`);
}

/** @type {import("esbuild").Plugin} */
export const axios = {
  name: "axios",
  setup(build) {
    const filter = /node_modules.axios.(lib.core.dispatchRequest\.js|dist.*axios\.c?js)$/;

    build.onLoad({ filter }, ({ path }) => {
      // Both edits keep the lines of stack traces.
      const code = readFileSync(path, "utf8").replace(DISPATCH, `$& ${checkEncoding.name}($1);`);
      return { contents: `${code}\n${checkEncoding}` };
    });
  },
};
