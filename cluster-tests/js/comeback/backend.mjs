// Sends numbered notes to the users, and records when each was sent and confirmed.

import { setTimeout as delay } from "node:timers/promises";
import { call, note as emit } from "../push/push.mjs";
import { MAX_AGE } from "./site.mjs";
import { visit } from "./users.mjs";

const TICK = 250;

/** Without a limit, repeated calls would pile up on a busy machine. */
const MAX_OPEN_PUSHES = 12;

/** A quiet user gets no packet for this long, so the previous one has left the recovery window. */
export const QUIET = MAX_AGE + 3000;

export class Backend {
  /** Each has `id`, `route`, `room`, its `users`, and the times `sent` and `confirmed`. */
  notes = [];
  /** The pid of the worker that has answered last. */
  activePid;
  #ticks = 0;
  #calls = 0;
  #openPushes = 0;
  #isSending = true;
  #isStopped = false;
  #hasSessions;
  #visitor;

  constructor(site, users) {
    Object.assign(this, { site, users });
    this.#hasSessions = site.workers.length === 0;
    this.routes = ["room", this.#hasSessions ? "session" : "application"];
    this.timer = setInterval(() => this.#tick(), TICK);
  }

  /** From now on, each user gets notes until one has arrived by each route. */
  beginLastNotes() {
    this.lastNotesFrom = this.notes.length;
  }

  /** The routes by which `user` has none of the last notes yet. */
  lacksLastNote(user) {
    const last = user.received.filter(({ id }) => id >= this.lastNotesFrom);
    return this.routes.filter((route) => !last.some(({ id }) => this.notes[id].route === route));
  }

  stopSending() {
    this.#isSending = false;
    this.#visitor?.close();
  }

  stop() {
    this.stopSending();
    clearInterval(this.timer);
    this.#isStopped = true;
  }

  #tick() {
    const turn = this.#ticks++;
    for (const user of this.users) if (user.isConnected && !user.socket.from) this.#lookUp(user);
    if (!this.#isSending) return;
    if (this.site.workers.length > 0 && turn % 2 === 0) {
      this.#visitor?.close();
      this.#visitor = visit(this.site.balancerUrl);
    }
    const busy = this.users.filter(({ team }) => team === "busy");
    const target = busy[turn % (busy.length + 1)];
    if (this.#openPushes < MAX_OPEN_PUSHES) this.#send(this.routes[turn % 2], target ? [target] : busy, !target && "busy");
    for (const user of this.users) {
      if (this.lastNotesFrom === undefined) {
        if (user.team === "quiet" && this.#isTurnOf(user)) this.#send(this.#hasSessions && turn % 2 ? "session" : "room", [user]);
      } else if (turn % 4 === 0 && this.#openPushes < MAX_OPEN_PUSHES) {
        for (const route of this.lacksLastNote(user)) this.#send(route, [user]);
      }
    }
  }

  /** After its first note, a quiet user gets the next one while it is away, if it can recover. */
  #isTurnOf(user) {
    if (!user.socket?.from) return false;
    const last = this.notes.findLast(({ users }) => users.includes(user));
    return !last || (Date.now() - last.confirmed > QUIET && (user.canRecover ? !user.isConnected : user.isConnected));
  }

  #call(name, body, headers) {
    const node = this.site.nodes[this.#calls++ % this.site.nodes.length];
    return call(node, name, body, headers).catch(() => ({}));
  }

  /** A client can be connected before its rooms and its session are committed. */
  async #lookUp({ name, socket }) {
    const session = this.#hasSessions ? { user: name } : null;
    const { sockets } = await this.#call("sockets", { to: { rooms: [`user:${name}`], session } });
    if (sockets?.some(({ id }) => id === socket.id)) socket.from ??= Date.now();
  }

  #send(route, users, team) {
    const speakers = this.users.filter((user) => user.team === "busy" && user.client?.connected);
    // Sessions have no team, and only a connected client can call the application.
    if ((route === "session" && team) || (route === "application" && speakers.length === 0)) route = "room";
    const note = { id: this.notes.length, route, room: team || `user:${users[0].name}`, users, sent: Date.now() };
    this.notes.push(note);
    if (route === "application") this.#say(speakers[(note.id >> 1) % speakers.length], note);
    else this.#push(route === "session" ? { session: { user: users[0].name } } : { rooms: [note.room] }, note);
  }

  /** Without the ack, the note may be lost. */
  #say({ client }, note) {
    client.emit("say", note.room, { id: note.id }, ({ pid }) => {
      if (!pid) return;
      note.confirmed = Date.now();
      this.activePid = pid;
    });
  }

  /** Repeats the call as docs/push.md says. */
  async #push(to, note) {
    this.#openPushes += 1;
    while (!this.#isStopped) {
      const { status, error } = await this.#call("emit", emit(to, { id: note.id }), { "idempotency-key": `${note.id}` });
      if (status === 200) note.confirmed = Date.now();
      else if (status && ![429, 503, 504].includes(status)) note.refusal = `${status} ${error.message}`;
      if (note.confirmed || note.refusal) break;
      await delay(TICK);
    }
    this.#openPushes -= 1;
  }
}
