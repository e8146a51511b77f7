// The Node.js application of the table. `auth.acts` names the handler that causes one effect of each kind.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server({ flotilla: { drainTimeout: 0 } });
const records = new Map();

function act(socket, place) {
  if (socket.handshake.auth.acts !== place) return;
  const mark = (effect) => `${effect}@${socket.id}`;
  socket.emit(mark("reply"));
  io.emit(mark("broadcast"));
  socket.join(mark("join"));
  socket.setSession({ [mark("session")]: true });
  io.in("others").socketsJoin(mark("others"));
}

io.use((socket, next) => {
  if (!records.has(socket.id)) records.set(socket.id, { socket, reasons: [] });
  act(socket, "check");
  const { verdict } = socket.handshake.auth;
  if (verdict !== "never") next(verdict === "refuse" ? new Error("refused") : undefined);
});

io.on("connection", (socket) => {
  act(socket, "connection");
  socket.on("act", (id) => act(records.get(id).socket, "event"));
  socket.on("leave", () => socket.disconnect());
  socket.on("reasons", (id, ack) => ack(records.get(id)?.reasons ?? []));
  socket.on("disconnect", (reason) => {
    records.get(socket.id).reasons.push(reason);
    act(socket, "disconnect");
  });
});

io.start();
