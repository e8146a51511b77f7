// Clusters with push and tokens, and their callers and clients.

import assert from "node:assert/strict";
import { io } from "socket.io-client";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { clientsOf, untilConnected } from "../../../workers/test/lib/connect.mjs";
import { until } from "../lib/until.mjs";

export const KEY = "the-key-that-may-do-everything";
export const SECRET = "the-secret-that-signs-the-tokens";

export const SETTINGS = {
  apps: "push",
  "push.address": "127.0.0.1:0",
  "push.keys": KEY,
  "auth.namespaces": "/,/kept",
  "auth.secrets": SECRET,
  "namespaces./kept.recovery.max_age": "2m",
};

/** Starts nodes. `hooks` has `after`. */
export async function start(hooks, count, settings = {}) {
  const cluster = new Cluster();
  hooks.after(() => cluster.stop());
  await cluster.start(count, { ...SETTINGS, ...settings });
  return cluster.nodes;
}

/** Resolves to the members of the answer, and its `status`. */
export async function call(node, name, body, headers = {}) {
  const response = await fetch(`http://${node.addresses.push}/v1/${name}`, {
    method: "POST",
    headers: { authorization: `Bearer ${KEY}`, ...headers },
    body: typeof body === "string" ? body : JSON.stringify(body),
  });
  return { status: response.status, ...(await response.json()) };
}

export async function ok(node, name, body, headers) {
  const { status, ...answer } = await call(node, name, body, headers);
  assert.equal(status, 200, JSON.stringify(answer));
  return answer;
}

export const tokenFor = async (node, claims) => (await ok(node, "token", claims)).token;

const official = clientsOf(io, { reconnectionDelay: 50 });

/** An official client that reconnects. `heard` has the first argument of each event `note`. */
export function open(t, url, auth, options) {
  const client = official.open(t, url, { auth, ...options });
  client.heard = [];
  return client.on("note", (value) => client.heard.push(value));
}

export async function connect(t, node, claims, namespace = "") {
  const client = await untilConnected(open(t, node.url + namespace, { token: await tokenFor(node, claims) }));
  // A token's session is committed behind the socket.
  const to = { namespace: namespace || "/", rooms: [client.id], session: { user: String(claims.sub) } };
  await until("the session", async () => (await ok(node, "sockets", { to })).total === 1);
  return client;
}

let marks = 0;

/** Takes what each client has heard. An emit to everybody marks the end, because all clients see one order. */
export async function heardBy(node, clients) {
  const mark = `mark ${(marks += 1)}`;
  await ok(node, "emit", { to: { namespace: clients[0].nsp, everyone: true }, event: "note", args: [mark] });
  await until(mark, () => clients.every((client) => client.heard.at(-1) === mark));
  return clients.map((client) => client.heard.splice(0).slice(0, -1));
}

export const note = (to, value) => ({ to, event: "note", args: [value] });
