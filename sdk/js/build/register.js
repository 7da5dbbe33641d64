// node --import hourhand/register --test handler.test.ts
import { register } from "node:module";
// First, because a client library may keep the `fetch` that it finds when it is imported.
import "../src/testing/index.js";

process.setSourceMapsEnabled(true);
register("./hooks.js", import.meta.url);
