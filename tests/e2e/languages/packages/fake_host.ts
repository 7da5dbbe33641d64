import assert from "node:assert/strict";
import { TestHost } from "hourhand/testing";
import { leftOpen, year } from "./handler.ts";

const host = new TestHost({ sql: () => [{ id: 1, seen: new Date(0) }] });
assert.match(String((await host.run(leftOpen)).message), /while a transaction was open/);
assert.equal((await host.run(year)).result, 1970);
