// A typical connect: middleware, three joins, a greeting and a broadcast.

import { Server } from "@flotilla/socket.io";

const io = new Server();
io.use((socket, next) => {
  socket.data.user = socket.id;
  next();
});
io.on("connection", async (socket) => {
  for (const room of [`user:${socket.data.user}`, "team", "lobby"]) await socket.join(room);
  socket.emit("welcome", process.pid);
  socket.to("team").emit("online", socket.data.user);
});
await io.start();
console.log("ready");
