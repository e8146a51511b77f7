// Official clients that end with their test.

import { io } from "socket.io-client";
import { clientsOf } from "./connect.mjs";
import { within } from "./until.mjs";

/** Resolves to the first argument of the next `event`. */
export const next = (emitter, event) => within(`"${event}"`, new Promise((resolve) => emitter.once(event, resolve)));

export const ask = (client, event, ...args) => within(`the ack of "${event}"`, client.emitWithAck(event, ...args));

export const { open, connect } = clientsOf(io, { reconnection: false });
