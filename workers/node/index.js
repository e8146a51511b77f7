// Exports what `socket.io` exports, with a server that runs on a Flotilla cluster.
"use strict";

const { Namespace, Socket } = require("./lib/official");
const { Server } = require("./lib/server");

/**
 * No arrow function, because Socket.IO 1 and 2 also allow `new` here.
 * @param {ConstructorParameters<typeof Server>} args
 */
function createServer(...args) {
  return new Server(...args);
}

module.exports = Object.assign(createServer, { Server, Namespace, Socket });
