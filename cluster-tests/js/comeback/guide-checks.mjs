// Takes an application of the manual through a node's restart and a deployment, on three nodes with recovery.

import assert from "node:assert/strict";
import { randomUUID } from "node:crypto";
import { io } from "socket.io-client";
import { connect } from "../../../workers/client/dist/index.js";
import { PATIENT } from "../../../workers/test/lib/cluster.mjs";
import { Deployment } from "../../../workers/test/lib/deployment.mjs";

export async function planSite(t, settings) {
  const site = new Deployment(t);
  await site.planNodes(3, { ...PATIENT, "raft.durability": "os", "recovery.max_age": "5m", ...settings });
  return site;
}

/**
 * Opens the official client and the package at the first node. Each socket's `heard` has its events as JSON.
 * @param {Deployment} site @param {(...args: any[]) => Promise<string>} [token] @param {object} [options] of the package
 */
export function openClients(site, token, options) {
  const [{ url }] = site.nodes;
  const official = io(url, {
    forceNew: true,
    ...(token && { auth: (give) => token().then((it) => give({ token: it })) }),
  });
  const client = connect(url, { token, onError() {}, ...options });
  site.hooks.after(() => [official, client].forEach((it) => it.close()));
  const sockets = [official, client.socket];
  for (const socket of sockets) {
    let turn = 0;
    socket.io.on("reconnect_attempt", () => (socket.io.uri = site.running[(turn += 1) % site.running.length].url));
    socket.heard = [];
    socket.onAny((...event) => socket.heard.push(JSON.stringify(event)));
  }
  return { official, client, sockets };
}

/** Waits until each socket has got an event with this text so many times. */
export function untilHeard(site, sockets, text, count = 1) {
  const hasHeard = ({ heard }) => heard.filter((event) => event.includes(text)).length === count;
  return site.until(
    text,
    () => sockets.every(hasHeard),
    () => sockets.map(({ heard }) => heard.slice(-3)),
  );
}

/** Each socket sends `say`, and all must hear it once. */
export async function chat(site, sockets, argsOf = (text) => [text]) {
  for (const socket of sockets) {
    const text = randomUUID();
    socket.emit("say", ...argsOf(text));
    await untilHeard(site, sockets, text);
  }
}

/**
 * `check` runs at the start and after each operation. `prepare` runs before each of these three steps.
 * @param {Deployment} site @param {import("socket.io-client").Socket[]} sockets
 * @param {{deploy(): Promise<unknown>, check(): Promise<unknown>, prepare?(): Promise<unknown>}} steps
 */
export async function assertSurvives(site, sockets, { deploy, check, prepare }) {
  const untilConnected = () =>
    site.until(
      "both clients",
      () => sockets.every(({ connected }) => connected),
      () => site.workers.map(({ output }) => output),
    );
  const restart = () => site.nodes[0].stop("SIGTERM").then(() => site.resume(site.nodes[0]));
  await untilConnected();
  const ids = sockets.map(({ id }) => id);
  for (const operation of [undefined, restart, deploy]) {
    await prepare?.();
    await operation?.();
    await untilConnected();
    await check();
    assert.deepEqual(
      sockets.map(({ id }) => id),
      ids,
      "the clients keep their sockets",
    );
  }
  assert.ok(sockets.every(({ recovered }) => recovered));
  site.assertNoError();
}
