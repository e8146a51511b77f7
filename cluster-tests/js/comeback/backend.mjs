// The web backend: it calls push, and answers the webhook.

import { setTimeout as delay } from "node:timers/promises";
import { Backend as Receiver, WEBHOOK_SECRET } from "../presence/backend.mjs";
import { call } from "../push/push.mjs";
import { MAX_AGE, hasSessions, hasWebhook } from "./setups.mjs";
import { DOCS } from "./users.mjs";

/** Without limits, calls would pile up during a fault, or all wait at one paused node. */
const [MAX_OPEN_CALLS, MAX_OPEN_AT_NODE] = [24, 4];

/** A quiet user gets no packet for this long, so the previous one has left the recovery window. */
const QUIET = MAX_AGE + 3000;

/** The nodes estimate that a leave of so many rooms takes long, and apply its log entry on another thread. */
const EMPTY_ROOMS = Array.from({ length: 50 }, (_, number) => `empty:${number}`);

export class Backend {
  #receiver = new Receiver();
  #disturbance = {};
  #requests = 0;
  #openCalls = 0;
  /** The node of each open request. */
  #openRequests = [];
  #lookUps = new Set();
  /** For each quiet tab, the time of its last note. */
  #lastNotes = new Map();

  /** @param {import("./round.mjs").Round} round */
  constructor({ setup, history, site, users }) {
    Object.assign(this, { setup, history, site, users });
  }

  /** Resolves to the nodes' settings for the webhook. */
  async start(hooks) {
    if (!hasWebhook(this.setup)) return {};
    const { url } = await Object.assign(this.#receiver, {
      before: (response) => this.#fail("before", response),
      after: (response) => this.#answer(response, {}),
      onEvent: (data, response) => this.#onEvent(data, response),
    }).start(hooks);
    return { "webhook.url": url, "webhook.secrets": WEBHOOK_SECRET };
  }

  /**
   * @param {{latency?: number, before?: number | "drop", after?: number | "drop"}} disturbance seconds of delay, or a failure before or after the work
   * @param {number} seconds
   */
  async disturb(disturbance, seconds) {
    this.history.add("trouble", { part: "backend", cause: JSON.stringify(disturbance) });
    this.#disturbance = disturbance;
    await delay(seconds * 1000);
    this.#disturbance = {};
  }

  /** Responds to each try of a note with its emit and its key, as docs/guides/webhooks.md says. */
  #onEvent({ event, socket, args: [room, message] }, response) {
    if (event !== "room") return this.#answer(response, {});
    this.history.add("request", { socket, note: message.note });
    response.setHeader("idempotency-key", message.note);
    return this.#answer(response, { calls: [{ emit: { to: this.#to({ rooms: [room] }), event: "msg", args: [message] } }] });
  }

  #fail(when, response) {
    const answer = this.#disturbance[when];
    return answer && (answer === "drop" ? response.destroy() : response.writeHead(answer).end());
  }

  #answer(response, body) {
    return this.#fail("after", response) || setTimeout(() => response.end(JSON.stringify(body)), (this.#disturbance.latency ?? 0) * 1000);
  }

  #to = (target) => ({ namespace: this.setup.namespace, ...target });

  /** @param {string} room */
  emit(room, target = { rooms: [room] }) {
    const note = this.history.nextId();
    return this.#write({ name: "emit", room, note, session: target.session }, { to: this.#to(target), event: "msg", args: [{ note }] });
  }

  /** Reaches the same sockets as the user's room. @param {string} user */
  emitToSession(user) {
    const isNumber = /^\d+$/.test(user);
    return this.emit(`user:${user}`, { session: { user: isNumber ? Number(user) : user } });
  }

  /** @param {"join" | "leave" | "reconnect" | "revoke"} name @param {string} user @param {string} [room] */
  manage(name, user, room) {
    return this.#write({ name, user, room }, name === "revoke" ? { sub: user } : { to: this.#to({ rooms: [`user:${user}`] }), rooms: room && [room] });
  }

  /** Whether a further call would be left out. */
  get isBusy() {
    return this.#openCalls >= MAX_OPEN_CALLS;
  }

  /** @param {string} user @param {string} login */
  logOut(user, login) {
    return this.#writeAll("revoke", [{ name: "logout", user, login }], { sub: user, login });
  }

  /** One wide change. Only `users` may be in the room. @param {"join" | "leave"} name @param {string[]} users @param {string} room */
  manageAll(name, users, room) {
    const everyone = this.#to({ everyone: true });
    const to = name === "leave" ? everyone : this.#to({ rooms: users.map((user) => `user:${user}`) });
    const calls = [{ [name]: { to, rooms: [room] } }, { leave: { to: everyone, rooms: EMPTY_ROOMS } }];
    return this.#writeAll("batch", users.map((user) => ({ name, user, room })), { calls });
  }

  /** Reads each page from another node. Gives up at a failure. @param {number} limit */
  async listSockets(limit) {
    const [began, ids] = [this.history.now(), []];
    for (let after; after !== null; ) {
      const { sockets, next } = await this.#request("sockets", { to: this.#to({ everyone: true }), limit, after });
      if (!sockets) return;
      ids.push(...sockets.map(({ id }) => id));
      after = new Set(ids).size < ids.length ? null : next;
    }
    this.history.add("listing", { began, ids });
  }

  #write = (record, body) => this.#writeAll(record.name, [record], body);

  /** Retries as docs/reference/http-api.md says. */
  async #writeAll(name, records, body) {
    if (this.isBusy) return;
    this.#openCalls += 1;
    const [ends, headers] = [records.map((record) => this.history.call(record)), { "idempotency-key": `${this.history.nextId()}` }];
    let answer;
    while ([undefined, 429, 503, 504].includes((answer = await this.#request(name, body, headers)).status)) await delay(300);
    for (const done of ends) done({ error: answer.error, node: answer.node });
    this.#openCalls -= 1;
  }

  /** Asks the next node that is not busy. Without a response, the result is empty. */
  async #request(name, body, headers, nodes = this.site.nodes) {
    const free = nodes.filter((node) => this.#openRequests.filter((other) => other === node).length < MAX_OPEN_AT_NODE);
    const node = free[this.#requests++ % free.length];
    if (!node) return {};
    this.#openRequests.push(node);
    const answer = await call(node, name, body, headers).catch(() => ({}));
    this.#openRequests.splice(this.#openRequests.indexOf(node), 1);
    return { ...answer, node: node.id };
  }

  /** A client can be connected before its rooms and its session are committed. */
  async lookUp(tab) {
    if (!tab.isConnected || tab.isSettled || this.#lookUps.has(tab)) return;
    const [{ socket }, { user }] = [tab, tab.profile];
    this.#lookUps.add(tab);
    const { sockets } = await this.#request("sockets", { to: this.#to({ rooms: [`user:${user}`], session: hasSessions(this.setup) ? { user } : undefined }) });
    this.#lookUps.delete(tab);
    if (sockets?.some(({ id }) => id === socket)) tab.onSettled(socket);
  }

  /** After its first note, a quiet user gets the next one while it is offline, if it can recover. */
  endQuietTime(tab) {
    const [{ user, team }, last] = [tab.profile, this.#lastNotes.get(tab)];
    const canRecover = Boolean(this.setup.recovery && (tab.client || tab.usesHelper));
    if (team !== "quiet" || !tab.isSettled || (last && (Date.now() - last < QUIET || tab.isConnected === canRecover))) return;
    this.#lastNotes.set(tab, Date.now());
    if (hasSessions(this.setup) && this.#requests % 2) this.emitToSession(user);
    else this.emit(`user:${user}`);
  }

  /** Records the members, each as `room user`. @param {string} view the id of a node, or "webhook" for the backend's own table */
  async readMembers(view) {
    if (view === "webhook") {
      const { table, faults, events } = this.#receiver;
      return this.history.add("members", { view, members: [...table], errors: [...faults], resets: events.filter(({ type }) => type === "reset").length });
    }
    const rooms = [...new Set([...DOCS, "user:visitor", ...this.users.tabs.map(({ profile }) => `user:${profile.user}`)])];
    const { members } = await this.#request("members", { to: this.#to({ rooms }) }, {}, this.site.nodes.filter(({ id }) => id === view));
    if (members) this.history.add("members", { view, members: members.map(({ room, user }) => `${room} ${user}`) });
  }
}
