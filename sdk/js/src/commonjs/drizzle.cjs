module.exports = require("./load.cjs")("adapters/drizzle.js");
