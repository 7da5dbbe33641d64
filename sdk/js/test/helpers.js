import { handler } from "hourhand";
import { TestHost } from "hourhand/testing";

/** Runs `work(job)` as a handler without a payload. */
export const attempt = (work, options) => new TestHost(options).run(handler("test", (_, job) => work(job)));

export const bytes = (text) => new TextEncoder().encode(text);
