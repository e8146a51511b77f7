// With @socket.io/sticky, only the primary process listens, and passes connections to its child.
"use strict";

const cluster = require("node:cluster");
const { setupMaster, setupWorker } = require("@socket.io/sticky");

const http = require("node:http").createServer();
if (cluster.isPrimary) {
  setupMaster(http);
  cluster.setupPrimary({ serialization: "advanced" });
  const child = cluster.fork().once("message", () => http.listen(0, "127.0.0.1"));
  child.on("exit", (code) => console.log(`the child has ended with ${code}`));
  process.on("SIGUSR2", () => child.disconnect());
} else {
  const io = require("socket.io")(http);
  // Like @socket.io/cluster-adapter, this adapter has a timer that keeps the process alive.
  if (process.env.HEARTBEATS) {
    const { ClusterAdapterWithHeartbeat } = require("socket.io-adapter");
    io.adapter(function (namespace) {
      return new ClusterAdapterWithHeartbeat(namespace, {});
    });
  }
  setupWorker(io);
  io.on("connection", (socket) => socket.on("echo", (text, ack) => ack(text)));
  process.send("ready");
}
