// Broadcasts each event `note`, and makes the calls that wait for all nodes.
"use strict";

const { Server } = require("socket.io");

const io = new Server(require("node:http").createServer().listen(0, "127.0.0.1"));

/** @type {Record<string, (timeout: number) => Promise<unknown[]>>} */
const CALLS = {
  acks: (timeout) => io.timeout(timeout).emitWithAck("question"),
  fetch: (timeout) => io.timeout(timeout).fetchSockets(),
};

io.on("connection", (socket) => {
  socket.on("note", (text, ack) => {
    io.emit("noted", text);
    ack();
  });
  socket.on("call", async (name, timeout, ack) => {
    const results = await CALLS[name](timeout).catch(() => undefined);
    ack(results?.length ?? "failed");
  });
});
