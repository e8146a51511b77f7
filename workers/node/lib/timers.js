// The real timers and clocks. Tests of applications replace the global ones, which must not stop the link.
"use strict";

const { performance } = require("node:perf_hooks");
const { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout } = require("node:timers");
const { setTimeout: delay } = require("node:timers/promises");

const { nextTick } = process;

module.exports = { clearInterval, clearTimeout, delay, nextTick, performance, setImmediate, setInterval, setTimeout };
