// Refuses a client in the check that its header `x-refuse` names, from the worker `x-from` on. Prints each step.
"use strict";

const { createServer } = require("node:http");
const { Server } = require("@flotilla/socket.io");

const generation = Number(process.env.GENERATION);
const note = (step, headers) => console.log(`${headers["x-client"]} ${generation} ${step}`);

function refuses(check, headers) {
  note(check, headers);
  return headers["x-refuse"] === check && generation >= Number(headers["x-from"]);
}

const http = createServer();
const io = new Server(http, { allowRequest: ({ headers }, decide) => decide(null, !refuses("allowRequest", headers)) });
io.engine.use(({ headers }, response, next) =>
  refuses("HTTP middleware", headers) ? response.writeHead(403).end() : next(),
);

for (const name of ["/optional", "/required"]) {
  const namespace = io.of(name);
  namespace.use(({ handshake }, next) => {
    setTimeout(next, 50, refuses("middleware", handshake.headers) ? new Error("refused") : undefined);
  });
  namespace.on("connection", (socket) => {
    note("handler of connection", socket.handshake.headers);
    socket.on("disconnect", () => note("disconnect", socket.handshake.headers));
    socket.on("probe", (ack) => {
      note("handler", socket.handshake.headers);
      ack(generation);
    });
  });
}

http.listen(0, "127.0.0.1", () => console.log(`port ${http.address().port}`));
