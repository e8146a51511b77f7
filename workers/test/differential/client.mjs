// An official client that records its packets, and answers requests for an ack.

import { Manager } from "socket.io-client";
import { within } from "../lib/cluster.mjs";

/** @param {{ url: string, query?: object }} address */
export const openConnection = ({ url, query }, transport = "websocket", extraHeaders = undefined) =>
  new Manager(url, { query, extraHeaders, transports: [transport], reconnection: false, autoConnect: false });

export class Client {
  /** @type {{ event: string, args: unknown[] }[]} since the begin of the step */
  packets = [];
  /** Counts the packets that cause further work in a server. */
  acksSent = 0;
  #marks = new Set();
  #onChange = () => {};

  /** @param {Manager} connection */
  constructor(connection, namespace, auth) {
    this.connection = connection;
    this.namespace = namespace;
    this.label = auth.label;
    this.socket = connection.socket(namespace, { auth });
    this.socket.onAny((event, ...args) => this.#receive(event, this.#withoutOffset(event, args)));
    this.socket.on("connect", () => (this.id = this.socket.id));
    this.socket.on("connect_error", ({ message, data }) => this.#receive("connect_error", [message, data]));
    this.socket.on("disconnect", (reason) => this.#receive("disconnect", [reason]));
  }

  get isConnected() {
    return this.socket.connected;
  }

  get isPolling() {
    return this.connection.opts.transports.includes("polling");
  }

  /** Resolves also after a refusal. */
  connect() {
    const verdict = new Promise((resolve) => this.socket.once("connect", resolve).once("connect_error", resolve));
    this.socket.connect();
    return within(`the verdict on ${this.label}`, verdict);
  }

  /** Ends the connection without a word to its namespaces. */
  closeTransport() {
    const ended = new Promise((resolve) => this.socket.once("disconnect", resolve));
    this.connection.engine.close();
    return within(`the end of ${this.label}`, ended);
  }

  /** With recovery, the official client takes a string at the end of an event as the offset. A check may send `null`. */
  #withoutOffset(event, args) {
    const isOffset = typeof args.at(-1) === "string" || (args.at(-1) === null && event.endsWith(" of the check"));
    return this.socket._pid && isOffset ? args.slice(0, -1) : args;
  }

  #receive(event, args) {
    const ack = typeof args.at(-1) === "function" ? args.pop() : undefined;
    if (event === "mark") this.#marks.add(args[0]);
    else this.packets.push({ event, args });
    if (ack) this.acksSent += 1;
    // Python passes only the first answer of a room on, so the answers to such an event must be equal.
    const from = event.endsWith("to anybody") ? undefined : this.label;
    if (!event.endsWith("to be ignored")) ack?.({ event, args, from }, "second argument");
    this.#onChange();
  }

  /** Resolves to the arguments of the ack, or to nothing if the socket ends first. */
  ask(event, ...args) {
    if (!this.isConnected) return Promise.resolve(undefined);
    const answer = new Promise((resolve) => {
      const end = (values) => {
        this.socket.off("disconnect", giveUp);
        resolve(values);
      };
      const giveUp = () => end(undefined);
      this.socket.on("disconnect", giveUp).emit(event, ...args, (...values) => end(values));
    });
    return within(`the ack of "${event}" at ${this.label}`, answer);
  }

  hasMarks(marks) {
    return !this.isConnected || marks.every((mark) => this.#marks.has(mark));
  }

  async untilMarks(marks) {
    const arrival = new Promise((resolve) => (this.#onChange = () => this.hasMarks(marks) && resolve()));
    this.#onChange();
    await within(`the marks ${marks} at ${this.label}`, arrival, () => this.#marks);
    this.#marks.clear();
  }
}
