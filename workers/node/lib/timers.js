// The real timers and clocks. Tests of applications replace the global ones, which must not stop the link.
"use strict";

const { performance } = require("node:perf_hooks");
const { clearInterval, clearTimeout, setImmediate, setInterval, setTimeout } = require("node:timers");
const { setTimeout: delay } = require("node:timers/promises");

const { nextTick } = process;

/** @type {(timeoutMs: number, neverRejected: Promise<unknown>) => Promise<void>} */
const atMost = (timeoutMs, neverRejected) =>
  new Promise((resolve) => {
    const timer = setTimeout(resolve, timeoutMs).unref();
    neverRejected.then(() => resolve(clearTimeout(timer)));
  });

module.exports = {
  atMost,
  clearInterval,
  clearTimeout,
  delay,
  nextTick,
  performance,
  setImmediate,
  setInterval,
  setTimeout,
};
