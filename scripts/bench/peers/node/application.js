// The application of gunicorn/app.py, on a server that takes any number of requests at once.
const { openSync, writeSync } = require("node:fs");
const { createServer } = require("node:http");

const executions = openSync("executions", "a");
createServer((request, response) => {
  response.setHeader("content-type", "application/json");
  if (request.method !== "POST") return response.end("{}");
  writeSync(executions, `${Date.now() / 1000}\n`);
  setTimeout(() => response.end("{}"), 1000 * Number(process.env.BENCH_JOB_S));
}).listen(Number(process.argv[2]), "127.0.0.1", () => console.log("Listening"));
