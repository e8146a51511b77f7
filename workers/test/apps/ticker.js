// Broadcasts its pid from a timer, and prints whether it is active. As a standby with KICK, it also disconnects everybody.
"use strict";

const io = new (require("@flotilla/socket.io").Server)();
setInterval(() => {
  io.emit("tick", process.pid);
  if (process.env.KICK && !io.isActive()) io.disconnectSockets();
  console.log(io.isActive() ? "active" : "passive");
}, 20);
io.start();
