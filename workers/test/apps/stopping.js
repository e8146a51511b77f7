// An unchanged application that still works after SIGTERM. `ENDING` says how its process ends.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("socket.io");

const io = new Server(createServer().listen(0, "127.0.0.1"));
let own;

io.on("connection", (socket) => {
  own = socket.on("stream", () => void setInterval(() => socket.emit("token"), 10));
});

process.once("SIGTERM", async () => {
  if (process.env.ENDING === "cut") return void setTimeout(() => process.exit(), 100);
  await io.close();
  io.local.disconnectSockets();
  own.disconnect(true);
  own.join("late");
  own.emit("news", "own");
  console.log(`fetched ${(await io.in("late").fetchSockets()).length}`);
  io.socketsLeave("late");
  io.in("banned").disconnectSockets();
  io.emit("news", "last");
  if (process.env.ENDING === "exit") process.exit();
  if (process.env.ENDING === "kill") process.kill(process.pid, "SIGTERM");
});
