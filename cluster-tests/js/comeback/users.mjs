// The clients in JavaScript and Python, and the record of what happens to each.

import { readFileSync } from "node:fs";
import { createInterface } from "node:readline";
import { io } from "socket.io-client";
import { path } from "../../../workers/test/lib/cluster.mjs";

const TRANSPORTS = { polling: ["polling"], websocket: ["websocket"], upgrading: ["polling", "websocket"] };

/** Team, language and transport of each client. */
const NAMES = [
  "busy-js-polling",
  "busy-js-websocket",
  "busy-python-polling",
  "busy-python-websocket",
  "quiet-js-polling",
  "quiet-js-polling-2",
  "quiet-js-websocket",
  "quiet-js-websocket-2",
  "quiet-js-upgrading",
  "quiet-python-polling",
  "quiet-python-websocket",
];

const [, EXPIRY_CLIENT] = /^### Expiry$.*?^```js\n(.*?)^```/ms.exec(readFileSync(path("../docs/push.md"), "utf8"));

class User {
  /** Each has its `id`, and `from`: the time since which the cluster is known to have its rooms and session. */
  sockets = [];
  /** Each has the `id` of a note, the `socket` that was connected, and `isUnreported`. */
  received = [];
  /** Each has `left`, `back`, and `isRecovered`. */
  absences = [];
  /** Lines for the report of a failure. */
  history = [];
  isConnected = false;
  /** The official client, if this user has JavaScript. */
  client;

  constructor(name, hasRecovery) {
    const [team, language, transport] = name.split("-");
    Object.assign(this, { name, team, language, transports: TRANSPORTS[transport] });
    /** The client of python-socketio has no recovery. */
    this.canRecover = hasRecovery && language === "js";
  }

  get socket() {
    return this.sockets.at(-1);
  }

  log(text) {
    this.history.push({ at: Date.now(), text });
  }

  connect(id, isRecovered = false) {
    this.log(`${isRecovered ? "recovered" : "new socket"} ${id}`);
    if (this.socket) this.absences.push({ left: this.left, back: Date.now(), isRecovered });
    if (!isRecovered) this.sockets.push({ id });
    this.isConnected = true;
  }

  disconnect(reason) {
    this.log(`disconnect: ${reason}`);
    // The JavaScript client also reports the end of a failed attempt.
    if (this.isConnected) Object.assign(this, { isConnected: false, left: Date.now() });
  }

  /** aiohttp repeats a poll that got no answer. Engine.IO cannot repeat the answer, so the record continues as with a new socket. */
  brokenPoll(error) {
    this.log(`broken poll: ${error}`);
    if (this.isConnected) this.sockets.push({ id: this.socket.id });
  }

  refusal(error) {
    this.log(`connect_error: ${error}`);
  }

  note(id, isUnreported = false) {
    this.received.push({ id, socket: this.isConnected ? this.socket : undefined, isUnreported });
  }
}

function openJavaScript(t, user, url, tokenUrl) {
  const open = (options) => (user.client = io(url, { ...options, forceNew: true, transports: user.transports }));
  // As in a page, an uncaught error ends nothing.
  const logged = (auth) => (give) => Promise.resolve(auth(give)).catch((error) => user.refusal(`uncaught in auth: ${error}`));
  const ioOfPage = (options) => open({ ...options, auth: logged(options.auth) });
  if (tokenUrl) new Function("io", "fetch", EXPIRY_CLIENT)(ioOfPage, (_path, options) => fetch(tokenUrl, options));
  else open({ auth: { user: user.name, team: user.team } });
  const { client } = user;
  t.after(() => client.close());
  // The client keeps a packet that arrives as its connection closes, and does not tell the server: see docs/recovery.md.
  const unreported = new WeakSet();
  client.io.on("open", () => client.receiveBuffer.forEach(([name, note]) => name === "note" && unreported.add(note)));
  client.io.on("open", () => client.io.engine.on("upgradeError", (error) => user.log(`upgradeError: ${error.message}`)));
  client.on("connect", () => user.connect(client.id, client.recovered));
  client.on("disconnect", (reason) => user.disconnect(reason));
  client.on("connect_error", (error) => user.refusal(`${error.message} ${error.data?.code ?? ""}`));
  client.on("note", (note) => user.note(note.id, unreported.has(note)));
}

/** Starts all clients. With a `provider`, they log in by tokens that last from 8 to 18 s. */
export function startUsers(t, site, hasRecovery, provider) {
  const users = NAMES.map((name) => new User(name, hasRecovery));
  const python = [];
  for (const [at, user] of users.entries()) {
    const login = { user: user.name, team: user.team };
    const tokenUrl = provider?.tokenUrl({ ...login, seconds: 18 - at });
    if (user.language === "js") openJavaScript(t, user, site.line.url, tokenUrl);
    else python.push({ ...login, transports: user.transports, token_url: tokenUrl });
  }
  const { child } = site.run("python-clients", "clients.py", () => ({ URL: site.line.url, CLIENTS: JSON.stringify(python) })).process;
  createInterface(child.stdout).on("line", (line) => {
    const [name, event, value] = JSON.parse(line);
    users.find((user) => user.name === name)[event](value);
  });
  return users;
}

/** A user who comes and leaves at once, so that the application's handlers run during each fault. */
export function visit(url) {
  const client = io(url, { forceNew: true, reconnection: false, transports: ["websocket"], auth: { user: "visitor", team: "visitors" } });
  return client.on("connect", () => client.close()).on("connect_error", () => client.close());
}
