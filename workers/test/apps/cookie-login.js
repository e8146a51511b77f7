// A login with express-session for a page of another origin. See logins/cookie-login.test.mjs.
"use strict";

const cors = require("cors");
const express = require("express");
const session = require("express-session");
const { Server } = require("socket.io");

const options = { origin: (origin, decide) => decide(null, origin === process.env.PAGE_ORIGIN), credentials: true };
const sessions = session({ secret: "a secret of the test", resave: false, saveUninitialized: false });

const app = express().use(cors(options), sessions);
app.post("/login", (request, response) => response.json((request.session.user = request.query.user)));

const io = new Server(app.listen(Number(process.env.PORT), "127.0.0.1"), { cors: options });
io.engine.use(sessions);
io.engine.use((request, response, next) => (request.session.user ? next() : response.writeHead(401).end()));
io.on("connection", (socket) => socket.on("who", (ack) => ack(socket.request.session.user)));
