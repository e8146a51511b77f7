// An application of api.io, which brings Socket.IO 2.
"use strict";

const { createServer } = require("node:http");
const api = require("api.io");

api.register("numbers", { sum: api.export(async (session, a, b) => [a + b, session.user]) });
const http = createServer();
async function authHandler({ headers, session }) {
  if (headers.cookie === "apiio=banned") throw new Error("banned");
  session.user = "ann";
}
api.start(http, { authHandler }).then(() => http.listen(0, "127.0.0.1"));
