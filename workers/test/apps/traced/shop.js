// The handlers of app.js and app.mjs.
"use strict";

module.exports = (io) => {
  io.on("connection", (socket) => {
    socket.once("order", () => socket.emit("welcome"));
    socket.on("order", (ack) => ack(io.emit("ordered")));
  });
  io.attach(require("node:http").createServer().listen(0, "127.0.0.1"));
};
