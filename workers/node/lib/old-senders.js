// Reports the servers and emitters that still send through Redis, so that none is forgotten when Redis goes.
"use strict";

const { keepsAdapter, variable } = require("./options");
const { warnOnce } = require("./warnings");

const EMITTER_FILE =
  /[\\/]node_modules[\\/](@socket\.io[\\/](?:redis|redis-streams|mongo|postgres)-emitter|socket\.io-emitter)[\\/]/;
const REPORT_INTERVAL_MS = 60_000;

let reportedAt = -Infinity;

/** @param {string} file of a module that the process has loaded */
function warnOfOldEmitter(file) {
  const name = EMITTER_FILE.exec(file)?.[1];
  if (!name || keepsAdapter() || !(variable("FLOTILLA_URL") || variable("FLOTILLA_PUSH_URL"))) return;
  warnOnce(
    name,
    `This process loads ${name}, whose emits reach no client of the cluster. Use @flotilla/socket.io/emitter in its place. ` +
      "Until then, set FLOTILLA_ADAPTER=keep here and in all workers",
  );
}

function noteOldCall() {
  if (performance.now() - reportedAt < REPORT_INTERVAL_MS) return;
  reportedAt = performance.now();
  process.stderr.write("Flotilla: an old server or emitter still sends, so FLOTILLA_ADAPTER=keep is still needed\n");
}

module.exports = { noteOldCall, warnOfOldEmitter };
