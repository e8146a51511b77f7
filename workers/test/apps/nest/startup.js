// A gateway of NestJS with its own port. Its startup hook waits for SIGUSR2, or for the query that QUERY names.
"use strict";

require("reflect-metadata");
const { once } = require("node:events");
const { createServer } = require("node:http");
const { Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { IoAdapter } = require("@nestjs/platform-socket.io");
const { SubscribeMessage, WebSocketGateway, WebSocketServer } = require("@nestjs/websockets");

const released = once(process, "SIGUSR2");

class Slow {
  async onModuleInit() {
    const { QUERY } = process.env;
    await (QUERY ? this.server.in("doc:7")[QUERY]() : released);
  }

  who() {
    return process.pid;
  }
}

SubscribeMessage("who")(Slow.prototype, "who", Object.getOwnPropertyDescriptor(Slow.prototype, "who"));
WebSocketServer()(Slow.prototype, "server");
WebSocketGateway(Number(process.env.PORT))(Slow);

class App {}
Module({ providers: [Slow] })(App);

/** The gateway's port would otherwise be open on all interfaces. */
class LoopbackAdapter extends IoAdapter {
  createIOServer(port, options) {
    return super.createIOServer(createServer().listen(port, "127.0.0.1"), options);
  }
}

NestFactory.create(App, { logger: ["error", "warn"] })
  .then((app) => app.useWebSocketAdapter(new LoopbackAdapter(app)).listen(0, "127.0.0.1"))
  .then(() => console.log("ready"));
