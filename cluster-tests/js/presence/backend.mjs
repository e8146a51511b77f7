// A backend that receives the webhook, and keeps a table of members as the manual says.

import assert from "node:assert/strict";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { createServer } from "node:http";
import { text } from "node:stream/consumers";
import { Webhook } from "standardwebhooks";
import { until } from "../lib/until.mjs";

export const WEBHOOK_SECRET = `whsec_${randomBytes(32).toString("base64")}`;

export class Backend {
  /** Each member as `room user`. */
  table = new Set();
  /** The events that it has applied. */
  events = [];
  /** Whatever broke the promises of the node. */
  faults = [];
  /** May answer in place of the backend, before or after it has applied a batch. Returns true then. */
  before = () => false;
  after = () => false;
  onEvent = (_data, response) => response.end();

  async start(hooks, secret = WEBHOOK_SECRET) {
    this.server = createServer((request, response) => this.#handle(request, response, secret).catch((error) => {
      // A node that is killed leaves a request unfinished.
      if (error.code !== "ECONNRESET") this.faults.push(error.message);
      response.destroy();
    }));
    await once(this.server.listen(0, "127.0.0.1"), "listening");
    this.url = `http://127.0.0.1:${this.server.address().port}/flotilla`;
    hooks.after(() => this.server.close().closeAllConnections());
    return this;
  }

  async #handle(request, response, secret) {
    const body = await text(request);
    const { type, data } = new Webhook(secret).verify(body, request.headers);
    if (this.before(response, data)) return;
    if (type === "event") return this.onEvent(data, response);
    assert.ok(data.length <= 500 && Buffer.byteLength(body) <= 65_536, "the size of a batch");
    for (const event of data) if (event.seq > (this.events.at(-1)?.seq ?? 0)) this.#apply(event);
    if (!this.after(response)) response.end();
  }

  #apply(event) {
    this.events.push(event);
    const key = `${event.room} ${event.user}`;
    if (event.type === "reset") return this.table.clear();
    if (this.table.has(key) === (event.type === "joined")) this.faults.push(`${event.type} twice for ${key}`);
    this.table[event.type === "joined" ? "add" : "delete"](key);
  }

  /** The types of the events of one room. */
  heard = (room) => this.events.filter((event) => event.room === room).map((event) => event.type);

  async untilTable(keys, patience) {
    const wanted = new Set(keys);
    const beyond = (a, b) => [...a].filter((key) => !b.has(key));
    const isEqual = () => this.table.size === wanted.size && beyond(this.table, wanted).length === 0;
    const state = () => ({ ghosts: beyond(this.table, wanted), missing: beyond(wanted, this.table), faults: this.faults });
    await until("the backend's table", isEqual, state, patience);
    assert.deepEqual(this.faults, []);
  }
}
