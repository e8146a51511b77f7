// An application for each launcher. PACKAGE names its Socket.IO. The handler of "save" ends when its file exists.
"use strict";

const { existsSync } = require("node:fs");
const { createServer } = require("node:http");
const { setTimeout: delay } = require("node:timers/promises");
const { runInThisContext } = require("node:vm");

const { Server } = process.env.PACKAGE ? require(process.env.PACKAGE) : require("socket.io");

if (process.env.LISTENER === "signal-exit") require("signal-exit").onExit(() => {});
if (process.env.LISTENER === "exit") {
  process.on("SIGTERM", () => {
    process.exit(7);
    console.log("behind the exit");
  });
}
// As the server of Next.js does.
if (process.env.LISTENER === "launcher") {
  runInThisContext('process.on("SIGTERM", () => process.exit(7))', { filename: "/node_modules/launcher/index.js" });
}

const http = createServer();
new Server(http).on("connection", (socket) => {
  socket.on("who", (ack) => ack([process.pid, null]));
  socket.on("save", async (file, ack) => {
    socket.emit("started");
    while (!existsSync(file)) await delay(10);
    ack(true);
  });
});
http.listen(0, "127.0.0.1");
