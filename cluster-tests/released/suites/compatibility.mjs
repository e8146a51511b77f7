// Passes FLOTILLA_COMPATIBILITY on to the nodes and workers of a test. The released tests remove all of our variables.

import { ChildProcess } from "node:child_process";

const { spawn } = ChildProcess.prototype;

ChildProcess.prototype.spawn = function (/** @type {{ envPairs: string[] }} */ options) {
  options.envPairs.push(`FLOTILLA_COMPATIBILITY=${process.env.FLOTILLA_COMPATIBILITY}`);
  return spawn.call(this, options);
};
