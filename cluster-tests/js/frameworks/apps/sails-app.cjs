// An application on Sails that knows nothing of Flotilla.
"use strict";

const sails = require("sails");

/** @type {(request: unknown, response: any) => void} */
function greet(request, response) {
  sails.sockets.join(request, "guests", () => {
    sails.sockets.broadcast("guests", "greeting", "ahoy");
    response.json({});
  });
}

sails.lift({
  port: Number(process.env.PORT),
  explicitHost: "127.0.0.1",
  globals: false,
  hooks: { sockets: require("sails-hook-sockets") },
  session: { secret: "secret of the test" },
  sockets: { onlyAllowOrigins: ["http://shop.example"] },
  routes: { "GET /greet": greet },
});
