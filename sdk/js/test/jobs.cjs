// An application whose job lasts until the standard input ends. Its timer stands for a connection pool.
const { text } = require("node:stream/consumers");
const { Receiver } = require("hourhand/receiver");

const jobs = new Receiver();
jobs.handler("a", (rejects) => {
  process.on("SIGTERM", () => process.exit(7));
  if (rejects) Promise.reject(new Error("forgotten"));
  console.error("started");
  return text(process.stdin);
});
process.once("SIGTERM", () => console.log("own listener"));
setInterval(() => {}, 3_600_000);
module.exports = { jobs };
