// Stays after its handover. At each SIGUSR2, it emits on its former socket, and then to that socket's id.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server({ connectionStateRecovery: process.env.RECOVERY ? {} : undefined });
let former;

io.on("connection", (socket) => (former = socket.on("anything", () => {})));
process.once("SIGTERM", () => io.close().then(() => console.log("stopped")));
process.on("SIGUSR2", () => {
  former.emit("on the object");
  io.to(former.id).emit("to the id");
});
setInterval(() => {}, 60_000);
io.start();
