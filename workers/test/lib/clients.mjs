// Official clients that end with their test.

import { io } from "socket.io-client";
import { clientsOf } from "./connect.mjs";
import { within } from "./until.mjs";

/** Resolves to the first argument of the next `event`. */
export const next = (emitter, event) => within(`"${event}"`, new Promise((resolve) => emitter.once(event, resolve)));

/** Tells a lost ack from an event that the client has never sent. */
const stateOf = (client) => ({
  connected: client.connected,
  active: client.active,
  unsentEvents: client.sendBuffer?.length,
  disconnectReasons: client.disconnectReasons,
  refusals: client.refusals?.map(String),
});

export const ask = (client, event, ...args) =>
  within(`the ack of "${event}"`, client.emitWithAck(event, ...args), () => stateOf(client));

export const { open, connect } = clientsOf(io, { reconnection: false });
