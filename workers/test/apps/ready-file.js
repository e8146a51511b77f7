// Loads the package, and starts the worker at SIGUSR2.
"use strict";

const { Server } = require("@flotilla/socket.io");

process.on("SIGUSR2", () => new Server().listen(0));
setInterval(() => {}, 60_000);
console.log("loaded");
