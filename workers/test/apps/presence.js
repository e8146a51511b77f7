// The application for `presence.test.mjs`. `presence.py` does the same in Python.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server();
const report = (word, value) => console.log(word, JSON.stringify(value));
let proceed;

for (const namespace of [io.of("/"), io.of("/other")]) {
  namespace.on("connection", (socket) => {
    const { user } = socket.handshake.auth;
    if (user) {
      socket.setSession({ user, name: user.toUpperCase(), secret: true });
      socket.join(`user:${user}`);
    }
    socket.on("pid", (ack) => ack(process.pid));
    socket.on("join", (room, ack) => (socket.join(room), ack()));
    socket.on("leave", (room, ack) => (socket.leave(room), ack()));
    socket.on("kick", () => socket.disconnect());
    socket.on("proceed", () => proceed());
    socket.on("members", ({ to, namespace = "/", skip, session }, ack) => {
      let target = io.of(namespace).except(skip ?? []);
      if (to) target = target.in(to);
      if (session) target = target.session(session);
      target.members().then(ack, (error) => ack(error.code));
    });
    // Many applications tidy up like this.
    socket.on("disconnecting", () => user && socket.leave(`user:${user}`));
  });
}

if (!process.env.NO_HANDLER) {
  io.onPresence(async (events) => {
    report("began", events);
    const users = events.map(({ user }) => user);
    if (users.includes("slow")) await new Promise((resolve) => (proceed = resolve));
    if (users.includes("broken")) throw new Error(`\ud800${"x".repeat(200)}`);
    if (users.includes("curious")) report("saw", await io.in("user:curious").members());
    io.to("listeners").emit("heard", events);
    report("heard", events);
  });
}

io.start().then(() => console.log("ready"));
