// Handlers that fail in each way. The process prints the errors that reach it, and goes on.
"use strict";

const { Server } = require("@flotilla/socket.io");

process.on("uncaughtException", ({ message }) => console.log(`uncaught: ${message}`));
process.on("unhandledRejection", ({ message }) => console.log(`unhandled: ${message}`));

const io = new Server();
io.on("connection", (socket) => {
  socket.on("throw", () => {
    throw new Error("thrown");
  });
  socket.on("reject", () => Promise.reject(new Error("rejected")));
  socket.on("use", () => socket.use(([name], next) => next(name === "forbidden" && new Error("not allowed"))));
  socket.on("listen to all", () => socket.onAny(() => {}));
  socket.on("error", ({ message }) => console.log(`error: ${message}`));
});
io.start();
