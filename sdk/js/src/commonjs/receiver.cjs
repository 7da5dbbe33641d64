module.exports = require("./load.cjs")("receiver/index.js");
