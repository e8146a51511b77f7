// Replaces every `socket.io` of the process by this package: `node -r @flotilla/socket.io/register app.js`.
"use strict";

const { readFileSync, realpathSync } = require("node:fs");
const Module = require("node:module");
const { dirname, join } = require("node:path");
const flotilla = require("./index");
const { expectServer } = require("./lib/idle-process");
const { replacementFor, warnOfFirstProtocol } = require("./lib/old-versions");
const { defaults } = require("./lib/options");
const { handOverBeforeListeners } = require("./lib/shutdown");

/** The main file of Socket.IO 3 and 4, and of Socket.IO 2. Frameworks often have a copy of their own. */
const MAIN_FILE = /[\\/]node_modules[\\/]socket\.io[\\/](dist|lib)[\\/]index\.js$/;
/** The main file of Socket.IO 0.9. */
const OLDEST_MAIN_FILE = /[\\/]node_modules[\\/]socket\.io[\\/]lib[\\/]socket\.io\.js$/;

/** The name in the nearest `package.json` above the main script. */
function packageName() {
  let path = process.argv[1] ?? "";
  try {
    path = realpathSync(path);
  } catch {
    // The script can be named without its extension.
  }
  for (; path !== dirname(path); path = dirname(path)) {
    try {
      const { name } = JSON.parse(readFileSync(join(path, "package.json"), "utf8").trim());
      if (typeof name === "string") return name;
    } catch {
      // This folder has none.
    }
  }
  return "";
}

// An application that was not written for Flotilla expects its clients to connect again after a restart.
defaults.handover = "reconnect";
defaults.application = packageName;
handOverBeforeListeners();
expectServer();

// The copy that this package builds on is loaded already. For `import`, Node.js has kept its first `exports`.
const loaded = /** @type {NodeJS.Module} */ (require.cache[require.resolve("socket.io")]);
loaded.exports.Server = flotilla.Server;
loaded.exports = flotilla;

// For other copies, `require` and `import` both end at the main file.
/** @type {{ load(file: string): void }} */
const prototype = /** @type {any} */ (Module.prototype);
const { load } = prototype;
prototype.load = function (file) {
  if (OLDEST_MAIN_FILE.test(file)) warnOfFirstProtocol(dirname(dirname(file)));
  if (!MAIN_FILE.test(file)) return load.call(this, file);
  Object.assign(this, { filename: file, exports: replacementFor(dirname(dirname(file)), flotilla), loaded: true });
};
