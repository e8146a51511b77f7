// An application with a login, for clients that ask for `flotilla:recovery`. Each user has a room.

const { Server } = require("@flotilla/socket.io");

const io = new Server(0, { flotilla: { handover: "reconnect" } });
const dynamic = io.of((_name, auth, next) => next(null, !("flotilla:recovery" in auth)));

for (const namespace of [io.of("/"), io.of("/plain"), dynamic]) {
  namespace.use(async (socket, next) => {
    const { isBanned, isAsked } = socket.handshake.auth;
    socket.emit("checked", "text");
    if (isAsked) await socket.emitWithAck("question");
    next(isBanned && new Error("banned"));
  });
  namespace.on("connection", (socket) => {
    const { auth } = socket.handshake;
    socket.join(auth.user ?? []);
    socket.on("auth", (ack) => ack(auth));
    socket.on("tell", (user, values, ack) => {
      for (const value of values) socket.nsp.to(user).emit("said", value);
      ack();
    });
    socket.on("kick", (user, ack) => {
      socket.nsp.in(user).disconnectSockets();
      ack();
    });
    socket.on("shapes", async (shapes) => {
      for (const args of shapes) socket.emit("shape", ...args);
      for (const args of shapes) await socket.emitWithAck("shape", ...args);
      for (const args of shapes) socket.direct.emit("shape", ...args);
    });
    socket.emit("welcome", socket.id);
  });
}
