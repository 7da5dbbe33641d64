module.exports = require("./load.cjs")("client/index.js");
