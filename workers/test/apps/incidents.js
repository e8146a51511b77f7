// An application for the official server. Each event says how its handler behaves.
"use strict";

const { setTimeout: delay } = require("node:timers/promises");
const { Server } = require("socket.io");

const io = new Server(0);
process.on("unhandledRejection", () => {});

io.on("connection", (socket) => {
  socket.join(["all", `user:${socket.handshake.auth.user}`]);
  socket.data.secret = "private";
  for (const name of ["save", "load", "search"]) {
    socket.on(name, async ({ ms = 0, fails = false }, ack) => {
      await delay(ms, undefined, { ref: false });
      if (fails) throw new Error("the private database is down");
      ack();
    });
  }
  socket.on("typing", () => {});
  socket.on("kick", () => socket.disconnect());
  socket.on("crash", () => {
    throw new Error("on purpose");
  });
});
