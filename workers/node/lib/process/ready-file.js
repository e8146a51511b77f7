// Keeps the file of FLOTILLA_READY_FILE, which tells a probe that this worker has reached a node.
"use strict";

const { readFileSync, rmSync, writeFileSync } = require("node:fs");
const { isMainThread } = require("node:worker_threads");
const { variable } = require("../options");
const { warnOnce } = require("../warnings");

let hasWritten = false;

/** @param {(file: string) => void} change */
function changeFile(change) {
  const file = variable("FLOTILLA_READY_FILE");
  try {
    if (file) change(file);
  } catch (/** @type {any} */ error) {
    warnOnce(
      "ready file",
      `Set FLOTILLA_READY_FILE to a file in a directory that this worker can write to: ${error.message}`,
    );
  }
}

/** @param {string} file */
function isOfOtherProcess(file) {
  try {
    const pid = Number(readFileSync(file, "utf8"));
    return pid > 0 && pid !== process.pid && process.kill(pid, 0);
  } catch {
    return false;
  }
}

/** Called when the package loads. A job or a child process inherits the variable, and must leave a running worker's file. */
function clearStaleReadyFile() {
  changeFile((file) => {
    if (isMainThread && !isOfOtherProcess(file)) rmSync(file, { force: true });
  });
}

/** Called before the first dial. In a restarted container, the old process id can belong to any process. */
function clearReadyFile() {
  if (!hasWritten) changeFile((file) => rmSync(file, { force: true }));
}

function writeReadyFile() {
  hasWritten = true;
  changeFile((file) => writeFileSync(file, `${process.pid}\n`));
}

// Once for each process, and before the application's own start, which may be slow or hang.
clearStaleReadyFile();

module.exports = { clearReadyFile, writeReadyFile };
