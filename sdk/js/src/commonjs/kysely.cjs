module.exports = require("./load.cjs")("adapters/kysely.js");
