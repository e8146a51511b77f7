// Keeps values in `socket.data` that JSON would change.
"use strict";

const { inspect } = require("node:util");
const { Server } = require("@flotilla/socket.io");

const io = new Server();
io.on("connection", (socket) => {
  socket.on("fill", (ack) => {
    let deep = [];
    for (let level = 0; level < 200; level += 1) deep = [deep];
    const user = { since: new Date(0), keys: new Map([[1n, Buffer.from("key")]]) };
    Object.assign(socket.data, { rooms: new Set(["a"]), user, name: "cat\u{1f408}".slice(0, 4), deep });
    socket.emit("filled");
    ack();
  });
  socket.on("start timer", (role, ack) => {
    socket.data.timer = setInterval(() => {}, 60_000).unref();
    socket.data.role = role;
    ack();
  });
  socket.on("show", (ack) => {
    const { timer, deep, ...rest } = socket.data;
    ack([inspect(rest, { depth: null, sorted: true }), JSON.stringify(deep)?.length, Boolean(timer)]);
  });
  socket.on("fetch", async (ack) => {
    const [{ data }] = await io.in(socket.id).fetchSockets();
    ack(Object.keys(data));
  });
});
io.start().then(() => console.log("ready"));
