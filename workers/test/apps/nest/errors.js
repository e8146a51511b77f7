// A gateway of NestJS whose handlers throw the kind of error that their event names.
"use strict";

require("reflect-metadata");
const { Catch, ForbiddenException, Module, UseFilters } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { BaseWsExceptionFilter, SubscribeMessage, WebSocketGateway, WsException } = require("@nestjs/websockets");
const { throwError } = require("rxjs");

process.on("unhandledRejection", () => {});

class SoldOut extends Error {}

class SoldOutFilter {
  catch(_error, host) {
    host.switchToWs().getClient().emit("exception");
  }
}
Catch(SoldOut)(SoldOutFilter);

class AllErrorsFilter extends BaseWsExceptionFilter {
  async catch(error, host) {
    if (error === ERRORS.late) await null;
    if (error === ERRORS.refusal) host.switchToWs().getClient().emit("exception");
    else super.catch(error, host);
  }
}
Catch()(AllErrorsFilter);

const ERRORS = {
  error: new Error("the private database is down"),
  ws: new WsException("no"),
  http: new ForbiddenException(),
  filtered: new SoldOut(),
  refusal: new Error("wrong code"),
  late: new Error("the filter logs this first"),
};

class Shop {
  async handleConnection(socket) {
    throw ERRORS[socket.handshake.auth.kind ?? "error"];
  }

  async save(_socket, kind) {
    if (kind === "observable") return throwError(() => ERRORS.error);
    throw ERRORS[kind];
  }

  async enter(_socket, kind) {
    throw ERRORS[kind];
  }
}

SubscribeMessage("save")(Shop.prototype, "save", Object.getOwnPropertyDescriptor(Shop.prototype, "save"));
const enter = Object.getOwnPropertyDescriptor(Shop.prototype, "enter");
SubscribeMessage("enter")(Shop.prototype, "enter", enter);
UseFilters(new AllErrorsFilter())(Shop.prototype, "enter", enter);
UseFilters(new SoldOutFilter())(Shop);
WebSocketGateway()(Shop);

class App {}
Module({ providers: [Shop] })(App);

NestFactory.create(App, { logger: false }).then((app) => app.listen(0, "127.0.0.1"));
