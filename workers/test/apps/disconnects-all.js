// An application whose shutdown code disconnects all sockets. `PACKAGE` replaces the name of Socket.IO's package.
"use strict";

const { createServer } = require("node:http");
const { Server } = require(process.env.PACKAGE ?? "socket.io");

const io = new Server(createServer().listen(0, "127.0.0.1"));

io.on("connection", (socket) => socket.on("anything", () => {}));

process.once("SIGTERM", async () => {
  io.disconnectSockets(true);
  io.of("/").except("admins").disconnectSockets();
  await io.close();
  io.disconnectSockets();
  io.emit("news", "last");
});
