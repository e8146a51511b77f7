// A worker with a slow handler, during which the test presses Ctrl-C.

const { setTimeout } = require("node:timers/promises");
const { Server } = require("@flotilla/socket.io");

new Server(0).on("connection", (socket) => {
  socket.on("system", (ack) => ack(process.platform));
  socket.on("work", async (ack) => {
    socket.emit("working");
    await setTimeout(2000);
    ack("done");
  });
});
