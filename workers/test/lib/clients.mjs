// Official clients that end with their test.

import { io } from "socket.io-client";
import { within } from "./cluster.mjs";

/** Resolves to the first argument of the next `event`. */
export const next = (emitter, event) => within(`"${event}"`, new Promise((resolve) => emitter.once(event, resolve)));

export const ask = (client, event, ...args) => within(`the ack of "${event}"`, client.emitWithAck(event, ...args));

export function open(t, url, options = {}) {
  const client = io(url, { forceNew: true, reconnection: false, transports: ["websocket"], ...options });
  t.after(() => client.close());
  return client;
}

export async function connect(t, url, options) {
  const client = open(t, url, options);
  await within(
    "a connection",
    new Promise((resolve, reject) => client.once("connect", resolve).once("connect_error", reject)),
  );
  return client;
}
