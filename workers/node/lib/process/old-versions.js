// Says what `register` does with a framework's copy of Socket.IO before version 4, and stands in for versions 1 and 2.
"use strict";

const { readFileSync } = require("node:fs");
const { join } = require("node:path");
const { Server } = require("../server");
const { warn } = require("../warnings");

const DIALECTS =
  "Applications of api.io and express.io can also be ported to a dialect: see docs/rust/dialects in Flotilla's repository";

/** @param {string} folder of a copy */
function versionIn(folder) {
  try {
    return String(JSON.parse(readFileSync(join(folder, "package.json"), "utf8")).version);
  } catch {
    return "";
  }
}

class ServerForVersion2 extends Server {
  /**
   * @param {string} name
   * @param {(request: object, decide: (error: unknown, isAllowed?: boolean) => void) => void} authorize
   */
  set(name, authorize) {
    if (name !== "authorization")
      throw new Error(`Socket.IO 4 has no io.set("${name}"). Pass an option to the server, or set it on the nodes`);
    /** @type {(socket: import("socket.io").Socket, proceed: (error?: Error) => void) => void} */
    const middleware = ({ request }, proceed) =>
      authorize(request, (error, isAllowed) =>
        proceed(error || !isAllowed ? new Error(String(error || "Not authorized")) : undefined),
      );
    return this.use(middleware);
  }
}

/**
 * Applications call the export of versions 1 and 2 with or without `new`. Their clients speak Engine.IO 3.
 * @param {any} [target]
 * @param {object} [options]
 */
function createForVersion2(target, options) {
  if (target instanceof Object && typeof target === "object" && !target.listen) [target, options] = [undefined, target];
  return new ServerForVersion2(target, { allowEIO3: true, ...options });
}

/**
 * @param {string} folder of a copy of Socket.IO 1 or later
 * @param {object} current the exports of this package
 * @returns {object} the exports that replace the copy
 */
function replacementFor(folder, current) {
  const version = versionIn(folder);
  const major = Number.parseInt(version);
  const replaced = `register has replaced Socket.IO ${version} in ${folder} by version 4`;
  if (major === 1 || major === 2) {
    warn(
      `${replaced}, which has a different API: io.sockets.sockets, socket.rooms and adapter.rooms are Maps and Sets, ` +
        `and io.origins, io.clients and io.sockets.connected are gone. Test the application, or upgrade its Socket.IO. ${DIALECTS}`,
    );
    return Object.assign(createForVersion2, current, { listen: createForVersion2 });
  }
  if (major === 3) warn(`${replaced}, in which io.to() returns a new object. Test the application`);
  else if (major > 4) warn(`${replaced}. Test the application, or upgrade @flotilla/socket.io`);
  return current;
}

/** @param {string} folder of a copy of Socket.IO 0.9 or older */
function warnOfFirstProtocol(folder) {
  warn(
    `register cannot replace Socket.IO ${versionIn(folder)} in ${folder}, because nodes do not speak its protocol. ` +
      `Its servers run without the cluster. Upgrade it to Socket.IO 4. ${DIALECTS}`,
  );
}

module.exports = { replacementFor, warnOfFirstProtocol };
