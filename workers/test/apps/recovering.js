// Notes what its handlers see. The middleware takes a moment, like a lookup in a database.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server();
const seen = [];
io.use((_socket, next) => setTimeout(next, 20));
io.on("connection", (socket) => {
  socket.on("join", (room, answer) => answer(socket.join(room)));
  socket.on("note", (text, answer) => answer(seen.push(text)));
  socket.on("seen", (answer) => answer(seen));
  socket.on("call", (room) => io.to(room).emit("called", 1));
  socket.on("leave", () => socket.disconnect());
  socket.on("disconnect", () => seen.push("disconnect"));
});
io.start().then(() => console.log("ready"));
