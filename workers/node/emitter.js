// Exports the emitter, for processes that only emit.
"use strict";

const { Emitter } = require("./lib/emitter/emitter");

module.exports = { Emitter };
