// Opens clients that end with their test. The caller passes `io`, so that a suite needs only its own npm packages.

import { until, within } from "./until.mjs";

/** Returns `open` and `connect` for this `io` of socket.io-client. `defaults` are the options of each client. */
export function clientsOf(io, defaults) {
  /** `refusals` of the client has each `connect_error`, and `disconnectReasons` the reason of each `disconnect`. */
  function open(t, url, options) {
    const client = io(url, { forceNew: true, transports: ["websocket"], ...defaults, ...options });
    t.after(() => client.close());
    client.refusals = [];
    client.disconnectReasons = [];
    client.on("disconnect", (reason) => client.disconnectReasons.push(reason));
    return client.on("connect_error", (error) => client.refusals.push(error));
  }

  /** Rejects at the first `connect_error`. */
  async function connect(t, url, options) {
    const client = open(t, url, options);
    const result = new Promise((resolve, reject) => client.once("connect", resolve).once("connect_error", reject));
    await within("a connection", result);
    return client;
  }

  return { open, connect };
}

/** Waits also through failed attempts. Resolves to the client. */
export async function untilConnected(client) {
  await until(
    "a connection",
    () => client.connected,
    () => client.refusals,
  );
  return client;
}
