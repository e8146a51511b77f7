// Stops all timers and clocks after its imports, as a test with fake timers does.
"use strict";

const { mock } = require("node:test");
const { Server } = require("@flotilla/socket.io");

mock.timers.enable({ apis: ["setTimeout", "setInterval", "setImmediate", "Date"] });
globalThis.performance = { now: () => 0 };
const io = new Server();
io.on("connection", (socket) => {
  socket.on("count", async (ack) => ack((await io.fetchSockets()).length));
  socket.on("close", () => void io.close(() => console.log("closed")));
});
io.start().then(() => console.log("ready"));
