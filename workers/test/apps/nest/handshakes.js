// A gateway of NestJS whose CORS is in its decorator, on an HTTP server with other CORS options.
"use strict";

require("reflect-metadata");
const { Module } = require("@nestjs/common");
const { NestFactory } = require("@nestjs/core");
const { WebSocketGateway } = require("@nestjs/websockets");

class Gateway {}
WebSocketGateway({ cors: { origin: ["https://friend.example"], credentials: true }, pingInterval: 7000 })(Gateway);

class App {}
Module({ providers: [Gateway] })(App);

NestFactory.create(App, { logger: ["error", "warn"], cors: true }).then((app) => app.listen(0, "127.0.0.1"));
