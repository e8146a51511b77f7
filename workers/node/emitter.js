// Exports the emitter, for processes that only emit.
"use strict";

const { Emitter } = require("./lib/emitter");

module.exports = { Emitter };
