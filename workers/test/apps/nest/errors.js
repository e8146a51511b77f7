// A gateway of NestJS whose handlers throw the kind of error that their event names.
"use strict";

require("reflect-metadata");
const { Catch, ForbiddenException, Module, UseFilters } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { SubscribeMessage, WebSocketGateway, WsException } = require("@nestjs/websockets");
const { throwError } = require("rxjs");

process.on("unhandledRejection", () => {});

class SoldOut extends Error {}

class SoldOutFilter {
  catch(_error, host) {
    host.switchToWs().getClient().emit("exception");
  }
}
Catch(SoldOut)(SoldOutFilter);

const ERRORS = {
  error: new Error("the private database is down"),
  ws: new WsException("no"),
  http: new ForbiddenException(),
  filtered: new SoldOut(),
};

class Shop {
  async handleConnection(socket) {
    throw ERRORS[socket.handshake.auth.kind ?? "error"];
  }

  async save(_socket, kind) {
    if (kind === "observable") return throwError(() => ERRORS.error);
    throw ERRORS[kind];
  }
}

SubscribeMessage("save")(Shop.prototype, "save", Object.getOwnPropertyDescriptor(Shop.prototype, "save"));
UseFilters(new SoldOutFilter())(Shop);
WebSocketGateway()(Shop);

class App {}
Module({ providers: [Shop] })(App);

NestFactory.create(App, { logger: false }).then((app) => app.listen(0, "127.0.0.1"));
