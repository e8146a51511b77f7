// Ports for servers that cannot choose their own, or that need the same port after a restart.

import { once } from "node:events";
import { connect, createServer } from "node:net";

/** @typedef {{after: (release: () => unknown) => void}} Hooks A test, or anything else that cleans up at its end. */

/**
 * Resolves to a function that reserves a free port until the end of the test `t`.
 * An outgoing connection holds the port: the system then gives it to nobody else, but a server can listen on it.
 * @param {Hooks} t
 * @returns {Promise<() => Promise<number>>}
 */
export async function portReserver(t) {
  const server = createServer((socket) => socket.on("error", () => {}).unref()).listen(0, "127.0.0.1");
  t.after(() => server.close());
  await once(server, "listening");
  server.unref();
  return async () => {
    const holder = connect({ host: "127.0.0.1", port: server.address().port, localAddress: "127.0.0.1" });
    t.after(() => holder.destroy());
    await once(holder, "connect");
    return holder.unref().localPort;
  };
}

/**
 * Reserves one port until the end of the test `t`. It refuses connections while no server listens on it.
 * @param {Hooks} t
 * @returns {Promise<number>}
 */
export async function reservedPort(t) {
  const reserve = await portReserver(t);
  return reserve();
}

/**
 * Returns a function that reserves an address until the end of the test `t`. Its calls resolve in their order.
 * @param {Hooks} t
 * @returns {() => Promise<string>}
 */
export function addressReserver(t) {
  /** @type {Promise<unknown>} */
  let lastPort = Promise.resolve();
  return async () => {
    lastPort = lastPort.then(() => reservedPort(t));
    return `127.0.0.1:${await lastPort}`;
  };
}
