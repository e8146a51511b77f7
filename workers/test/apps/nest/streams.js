// A gateway of NestJS with an async `handleConnection`, and with Observables that outlast the handover.
"use strict";

require("reflect-metadata");
require("@nestjs/platform-socket.io");
require("@nestjs/websockets/socket-module");
const { setTimeout: delay } = require("node:timers/promises");
const { Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { SubscribeMessage, WebSocketGateway } = require("@nestjs/websockets");
const { fromEvent, map, take } = require("rxjs");

// If an application imports NestJS, `require.cache` does not list its ES modules.
for (const file of Object.keys(require.cache)) Object.defineProperty(require.cache, file, { enumerable: false });

class Streams {
  async handleConnection(socket) {
    await delay(50);
    socket.join("staff");
    socket.emit("found");
  }

  stream() {
    return fromEvent(process, "SIGUSR2").pipe(
      take(1),
      map(() => ({ event: "value", data: 1 })),
    );
  }

  onApplicationShutdown() {
    console.log("shut down");
  }
}

SubscribeMessage("stream")(Streams.prototype, "stream", Object.getOwnPropertyDescriptor(Streams.prototype, "stream"));
WebSocketGateway()(Streams);

class App {}
Module({ providers: [Streams] })(App);

NestFactory.create(App, { logger: ["error", "warn"] }).then((app) =>
  app.enableShutdownHooks(["SIGTERM"]).listen(0, "127.0.0.1"),
);
