// Serves `/`, and adds `/admin` at the event `add`.
"use strict";

const { Server } = require("@flotilla/socket.io");

const io = new Server();
io.on("connection", (socket) => socket.on("add", (answer) => answer(io.of("/admin").name)));
io.start();
