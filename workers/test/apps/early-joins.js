// An unchanged application whose handlers join or leave a room, and then start a job. `early_joins.py` does the same.
// It writes each job as a line to the port in JOBS, and runs the jobs that it reads there. With REDIS, it has an adapter.
"use strict";

const { existsSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { connect } = require("node:net");
const { createInterface } = require("node:readline");
const { Server } = require("socket.io");

const { JOBS, REDIS } = process.env;
const http = createServer();
const io = new Server(http);
if (REDIS) {
  const redis = new (require("ioredis"))(REDIS, { enableReadyCheck: false });
  io.adapter(require("@socket.io/redis-adapter").createAdapter(redis, redis.duplicate()));
}

const jobs = connect({ host: "127.0.0.1", port: Number(JOBS), noDelay: true });
createInterface({ input: jobs }).on("line", (line) => {
  const { room, id, untilFile } = JSON.parse(line);
  io.to(room).emit("news", room);
  io.to(id).emit("end", room);
  if (untilFile) writeFileSync(untilFile, "");
});

const block = (ms) => Atomics.wait(new Int32Array(new SharedArrayBuffer(4)), 0, 0, ms);

io.on("connection", (socket) => {
  const { user, greets } = socket.handshake.auth;
  if (user && !greets) block(10);
  if (user) socket.join(user);
  if (greets) socket.emit("hello");
  socket.on("join", (room, ack) => (socket.join(room), ack()));
  socket.on("job", ({ change, room, untilFile, announces }) => {
    if (announces) io.to(room).emit("announcement", room);
    socket[change](room);
    jobs.write(`${JSON.stringify({ room, id: socket.id, untilFile })}\n`);
    while (untilFile && !existsSync(untilFile)) block(1);
  });
});

http.listen(0, "127.0.0.1", () => console.log("port", http.address().port));
