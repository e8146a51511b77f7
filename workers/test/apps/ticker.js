// Broadcasts its pid from a timer, and prints whether it is active. As a standby with KICK, it also disconnects everybody.
// Its close handler broadcasts "saved".
"use strict";

const { setTimeout: delay } = require("node:timers/promises");

const io = new (require("@flotilla/socket.io").Server)();
setInterval(() => {
  io.emit("tick", process.pid);
  if (process.env.KICK && !io.isActive()) io.disconnectSockets();
  console.log(io.isActive() ? "active" : "passive");
}, 20);
io.on("connection", (socket) =>
  socket.conn.on("close", async () => {
    await delay(10);
    io.emit("saved", process.pid);
  }),
);
io.start();
