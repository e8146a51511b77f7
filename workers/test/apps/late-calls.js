// The handler of "work" waits for SIGUSR2, and then makes the calls that its client has listed, on the same socket object.
"use strict";

const { once } = require("node:events");
const { Server } = require("@flotilla/socket.io");

const io = new Server();
io.on("connection", (socket) => {
  const actions = {
    emit: (text) => socket.emit("said", text),
    join: (room) => socket.join(room),
    leave: (room) => socket.leave(room),
    session: (role) => socket.setSession({ role }),
    room: (room) => io.to(room).emit("said", room),
    role: (role) => io.session({ role }).emit("said", role),
    disconnect: () => socket.disconnect(),
  };
  socket.on("work", async (calls) => {
    socket.join(["paid", "lobby"]);
    socket.emit("began");
    console.log("waiting");
    await once(process, "SIGUSR2");
    for (const [name, argument] of calls) actions[name](argument);
    console.log("called");
  });
  socket.on("rooms", (ack) => ack([...socket.rooms].filter((room) => room !== socket.id)));
  socket.on("disconnect", async () => {
    await null;
    socket.leave("lobby");
    console.log("ended");
  });
});
io.start();
