// An application for the official server. Each event says how its handler behaves.
"use strict";

const { setTimeout: delay } = require("node:timers/promises");
const { Server } = require("socket.io");

const io = new Server(0);
process.on("unhandledRejection", () => {});

/** The step of a login that the event `break` has named. */
let broken = "";
const errorAt = (step) => (broken === step ? new Error("the private database is down") : undefined);

if (process.env.CHECKS_HANDSHAKES) {
  io.engine.opts.allowRequest = (_request, decide) =>
    decide(errorAt("allowRequest")?.message, broken !== "allowRequest");
  io.engine.use((_request, response, next) =>
    broken === "response" ? response.writeHead(401).end() : next(errorAt("io.engine.use")),
  );
}
io.use((socket, next) => next(socket.handshake.auth.user === "bot" ? new Error("who?") : errorAt("io.use")));

io.on("connection", async () => {
  if (broken === "connection") throw errorAt("connection");
});

io.on("connection", (socket) => {
  socket.use(([, plan], next) => next(plan?.floods ? new Error("too fast") : undefined));
  socket.on("error", () => {});
  socket.on("break", (step, ack) => ack((broken = step)));
  socket.join(["all", `user:${socket.handshake.auth.user}`]);
  socket.data.secret = "private";
  for (const name of ["save", "load", "search"]) {
    socket.on(name, async ({ ms = 0, fails = false, skipsAck = false }, ack) => {
      await delay(ms, undefined, { ref: false });
      if (fails) throw new Error("the private database is down");
      if (!skipsAck) ack();
    });
  }
  socket.on("notify", (user, event, ack) => {
    io.to(`user:${user}`).emit(event, "private");
    ack();
  });
  socket.on("typing", () => {});
  socket.on("kick", () => socket.disconnect());
  socket.on("crash", () => {
    throw new Error("on purpose");
  });
});
