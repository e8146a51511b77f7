// The Node.js counterpart of the broadcasts in links.py.
"use strict";

const io = new (require("@flotilla/socket.io").Server)();
io.on("connection", (socket) => {
  socket.on("say", (text) => io.emit("said", text));
  socket.on("say later", (text) => setTimeout(() => io.emit("said", text), 50));
});
io.start();
