// Logs packets for `DEBUG=socket.io*`. A worker bypasses the code of Socket.IO that does so.
"use strict";

/** @type {((format: string, ...values: unknown[]) => void) & { enabled: boolean }} */
// @ts-expect-error The package has no types.
const debug = require("debug")("socket.io:socket");

module.exports = { debug };
