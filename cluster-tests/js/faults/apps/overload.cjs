// The application of the overload rows for npm's socket.io. Its HTTP server is also the webhook's backend.
"use strict";

const { existsSync, writeSync } = require("node:fs");
const { createServer } = require("node:http");
const { json } = require("node:stream/consumers");
const { setTimeout: sleep } = require("node:timers/promises");
const { Server } = require("socket.io");

const { PORT, WORK, FLOTILLA_WORKER_NAME } = process.env;
const cell = new Int32Array(new SharedArrayBuffer(4));

/** A database with one connection. */
let lastQuery = Promise.resolve();

/** A blocking sleep stands for computing, and costs no CPU time. */
function work(id, ms, done) {
  function end() {
    writeSync(1, `ended ${id}\n`);
    done();
  }
  writeSync(1, `began ${id}\n`);
  if (WORK === "waits" && ms > 0) return (lastQuery = lastQuery.then(() => sleep(ms)).then(end));
  Atomics.wait(cell, 0, 0, existsSync(`${FLOTILLA_WORKER_NAME}.hangs`) ? Infinity : ms);
  return end();
}

const http = createServer(async (request, response) => {
  const { data } = await json(request).catch(() => ({}));
  if (data) work(data.args[0], data.args[1], () => response.end());
  else response.end();
});
const io = new Server(http);

io.use(({ handshake: { auth } }, next) => work(auth.id, auth.ms, next));
io.on("connection", (socket) => {
  socket.on("work", (id, ms, _padding, ack) =>
    work(id, ms, () => {
      if (id % 20 === 0) socket.emit("progress", id);
      ack();
    }),
  );
});

http.listen(Number(PORT), "127.0.0.1");
