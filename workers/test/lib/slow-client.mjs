// An official client that pauses between its handshake and its first CONNECT.

import { next, open } from "./clients.mjs";

/**
 * Resolves after the handshake. The client sends its CONNECT at `proceed`, and reconnects by itself.
 * @param {import("node:test").TestContext} t
 * @param {string} url
 * @param {object} [options]
 * @returns {Promise<{ client: import("socket.io-client").Socket, proceed: () => void }>}
 */
export async function slowClient(t, url, options) {
  let proceed;
  const gate = new Promise((resolve) => (proceed = resolve));
  const auth = (send) => gate.then(() => send({}));
  const client = open(t, url, {
    reconnection: true,
    reconnectionDelay: 10,
    reconnectionDelayMax: 50,
    auth,
    ...options,
  });
  await next(client.io, "open");
  return { client, proceed };
}
