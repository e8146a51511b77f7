// An application on NestJS that knows nothing of Flotilla. Clients log in by an event, and the process remembers that.
// JavaScript has no decorators, so they are called as functions.
"use strict";

require("reflect-metadata");
const { once } = require("node:events");
const { Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { SubscribeMessage, WebSocketGateway, WebSocketServer } = require("@nestjs/websockets");

class Notes {
  users = new WeakMap();

  login(socket, { name }) {
    this.users.set(socket, name);
    socket.join("members");
    return { pid: process.pid };
  }

  async note(socket, { text, isSlow }) {
    const user = this.users.get(socket);
    if (isSlow) {
      socket.emit("begun");
      await once(process, "SIGUSR2");
    }
    this.server.to("members").emit("note", `${user}: ${text}`);
    return { user };
  }
}

for (const event of ["login", "note"])
  SubscribeMessage(event)(Notes.prototype, event, Object.getOwnPropertyDescriptor(Notes.prototype, event));
WebSocketServer()(Notes.prototype, "server");
WebSocketGateway()(Notes);

class App {}
Module({ providers: [Notes] })(App);

NestFactory.create(App, { logger: ["error", "warn"] })
  .then((app) => app.enableShutdownHooks(["SIGTERM"]).listen(0, "127.0.0.1"))
  .then(() => console.log("ready"));
