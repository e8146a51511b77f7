// The application of the fault table for npm's socket.io. A request for `/ROUND` makes it emit and list the sockets.
"use strict";

const { once } = require("node:events");
const { createServer } = require("node:http");
const { setTimeout: sleep } = require("node:timers/promises");
const { Server } = require("socket.io");

const { PORT, FLOTILLA_WORKER_NAME: worker } = process.env;

const http = createServer(async (request, response) => {
  io.emit("note", Number(request.url.slice(1)), `the emit of ${worker}`);
  const sockets = await io.fetchSockets();
  response.end(JSON.stringify({ sockets: sockets.map(({ id }) => id) }));
});
const io = new Server(http);

io.on("connection", (socket) => {
  socket.on("say", (room, round, text, ack) => {
    io.to(room).emit("note", round, text);
    ack(worker);
  });
  socket.on("stream", async (bytes) => {
    while (socket.connected) {
      socket.direct.emit("part", "x".repeat(bytes));
      if (socket.conn.writeBuffer.length >= 100) await once(socket.conn, "drain");
      await sleep(50);
    }
  });
});

http.listen(Number(PORT), "127.0.0.1");
