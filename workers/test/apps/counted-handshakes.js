// Tells a client how many handshakes `allowRequest` has checked.
"use strict";

const { Server } = require("@flotilla/socket.io");

let checks = 0;
const io = new Server({ allowRequest: (_request, decide) => decide(null, ++checks > 0) });
io.on("connection", (socket) => socket.on("checks", (ack) => ack(checks)));
io.start().then(() => console.log("ready"));
