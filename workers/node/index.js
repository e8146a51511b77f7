// Exports what `socket.io` exports, with a server that runs on a Flotilla cluster.
"use strict";

const { Namespace, Socket } = require("./lib/official");
const { Server } = require("./lib/server");

module.exports = Object.assign((target, options) => new Server(target, options), { Server, Namespace, Socket });
