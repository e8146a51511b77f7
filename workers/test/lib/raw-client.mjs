// A client that records every packet on its connection, also those that the official client would hide from a page.

import { WebSocket } from "ws";
import { until } from "./until.mjs";

const TYPES = ["connect", "disconnect", "event", "ack", "connect_error"];

class RawClient {
  /** The Socket.IO packets, each as `{ type, namespace, id, data }`. */
  packets = [];
  /** Set by a successful handshake. */
  sid;
  isClosed = false;

  read(text) {
    if (text[0] === "0") this.sid = JSON.parse(text.slice(1)).sid;
    else if (text === "2") this.write("3");
    else if (text[0] === "4") {
      const [, type, namespace = "/", id, data] = /^4(\d)(?:(\/[^,]*),)?(\d*)(.*)$/.exec(text);
      this.packets.push({ type: TYPES[type], namespace, id, data: data && JSON.parse(data) });
    }
  }

  send(type, namespace, data, id = "") {
    if (!this.isClosed) this.write(`4${TYPES.indexOf(type)}${namespace},${id}${JSON.stringify(data)}`);
  }

  all(type, namespace) {
    return this.packets.filter((packet) => packet.type === type && packet.namespace === namespace);
  }

  /** The names of the events, and the types of the other packets. */
  names() {
    return this.packets.map(({ type, data }) => (type === "event" ? data[0] : type));
  }

  until(what, probe) {
    return until(what, probe, () => ({ isClosed: this.isClosed, packets: this.packets.slice(-10) }));
  }

  first(type, namespace) {
    return this.until(`${type} in ${namespace}`, () => this.all(type, namespace)[0]);
  }

  /** The `auth` with which another connection recovers the socket. */
  claim(namespace) {
    return {
      pid: this.all("connect", namespace)[0].data.pid,
      offset: this.all("event", namespace).at(-1)?.data.at(-1),
    };
  }
}

function openWebSocket(client, url, headers) {
  const ws = new WebSocket(`${url}/socket.io/?EIO=4&transport=websocket`, { headers });
  ws.on("message", (text) => client.read(String(text)));
  for (const event of ["error", "close"]) ws.on(event, () => (client.isClosed = true));
  client.write = (text) => ws.send(text);
  client.close = () => ws.terminate();
}

async function poll(client, url, headers, pollUrl) {
  const request = async (base, query, options) => {
    const response = await fetch(`${base}/socket.io/?EIO=4&transport=polling${query}`, { headers, ...options });
    const text = await response.text();
    if (!response.ok) throw new Error(text);
    return text;
  };
  client.read(await request(url, ""));
  const query = `&sid=${client.sid}`;
  let posted = Promise.resolve();
  // The poll notices a closed connection, after the last packets.
  client.write = (body) =>
    (posted = posted.then(() => request(pollUrl, query, { method: "POST", body })).catch(() => {}));
  client.close = () => client.write("1");
  for (;;) for (const text of (await request(pollUrl, query)).split("\x1e")) client.read(text);
}

/** Resolves when the handshake has succeeded or failed. With `pollUrl`, the client polls there after its handshake. */
export async function rawClient(t, url, { headers, pollUrl } = {}) {
  const client = new RawClient();
  if (pollUrl) poll(client, url, headers, pollUrl).catch(() => (client.isClosed = true));
  else openWebSocket(client, url, headers);
  t.after(() => client.close?.());
  await client.until("the handshake", () => client.sid || client.isClosed);
  return client;
}
