// Prints and broadcasts each event `note`.
"use strict";

const { writeSync } = require("node:fs");
const { Server } = require("socket.io");

const io = new Server(require("node:http").createServer().listen(0, "127.0.0.1"));
io.on("connection", (socket) => {
  socket.on("note", (text, ack) => {
    writeSync(1, `note ${text}\n`);
    io.emit("noted", text);
    ack?.(process.env.FLOTILLA_WORKER_NAME);
  });
});
