// Flotilla's relay application on the official server; with REDIS_URL, on its Redis adapter. The argument is the port.
// With FLOTILLA_URL, the same application is a worker of a node, with the package in the folder WORKERS.

import { createServer } from "node:http";
import { createAdapter } from "@socket.io/redis-adapter";
import { createClient } from "redis";

const { FLOTILLA_URL, REDIS_URL: url, WORKERS = "../../workers" } = process.env;
const { Server } = await import(FLOTILLA_URL ? `${WORKERS}/node/index.mjs` : "socket.io");
const http = createServer();
const options = {};
if (url !== undefined) {
  const publisher = createClient({ url });
  const subscriber = publisher.duplicate();
  await Promise.all([publisher.connect(), subscriber.connect()]);
  options.adapter = createAdapter(publisher, subscriber);
}
const io = new Server(http, options);

io.on("connection", (socket) => {
  socket.on("echo", (...args) => args.pop()(...args));
  socket.on("join", (room, ack) => {
    socket.join(room);
    ack();
  });
  socket.on("leave", (room, ack) => {
    socket.leave(room);
    ack();
  });
  socket.on("bcast", (data) => io.emit("msg", data));
  socket.on("room", (room, data) => io.to(room).emit("msg", data));
  // `socket.emit` does not use Redis.
  socket.on("dm", (id, data) => (id === socket.id ? socket : io.to(id)).emit("msg", data));
});

io.of("/login")
  .use((socket, next) => {
    socket.data.user = socket.id;
    next();
  })
  .on("connection", async (socket) => {
    for (const room of [`user:${socket.data.user}`, "team", "lobby"]) await socket.join(room);
    socket.emit("welcome");
    socket.to("team").emit("online", socket.data.user);
  });

http.listen(Number(process.argv[2]), "127.0.0.1");
