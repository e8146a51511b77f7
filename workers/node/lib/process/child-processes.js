// Finds the Node.js children that a launcher has started without `register`.
"use strict";

const { ChildProcess } = require("node:child_process");

const REGISTER = /@flotilla[\\/]socket\.io[\\/]register/;
const NODE_COMMAND = /(^|[\s\\/"'])(node|nodejs|npm|npx|pnpm|yarn|tsx|ts-node|nodemon|nest)(\.exe|\.cmd)?($|[\s"'])/;

/** @type {Set<ChildProcess>} */
const plainChildren = new Set();

/** @param {{ file?: string, args?: string[], envPairs?: string[] }} options */
function lacksRegister({ file = "", args = [], envPairs = [] }) {
  const shellCommand = args.includes("-c") || args.includes("/c") ? args.at(-1) : "";
  if (file !== process.execPath && !NODE_COMMAND.test(`${file} ${shellCommand}`)) return false;
  const flags = [...args, envPairs.find((pair) => pair.startsWith("NODE_OPTIONS="))].join(" ");
  return !REGISTER.test(flags) && !flags.includes(__dirname.replace(/lib[\\/]process$/, "register"));
}

/** Only this undocumented method sees a child's environment. `spawn`, `fork` and `exec` all call it. */
function watchChildren() {
  /** @type {any} */
  const prototype = ChildProcess.prototype;
  const { spawn } = prototype;
  prototype.spawn = function (/** @type {any} */ options) {
    const result = spawn.call(this, options);
    if (this.pid !== undefined && lacksRegister(options)) {
      plainChildren.add(this);
      this.once("exit", () => plainChildren.delete(this));
    }
    return result;
  };
}

const hasChildWithoutRegister = () => plainChildren.size > 0;

module.exports = { hasChildWithoutRegister, watchChildren };
