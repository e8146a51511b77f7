// The checks that run while a fault lasts.

import { setTimeout as delay } from "node:timers/promises";
import { io } from "socket.io-client";
import { read } from "./history.mjs";

/** @import { Round } from "./round.mjs" */
/** @import { Socket } from "socket.io-client" */

const ACK_TIMEOUT = 5000;

/** @param {import("./history.mjs").History} history @param {Socket} client */
function getsAck(history, client) {
  history.add("probe");
  return client.timeout(ACK_TIMEOUT).emitWithAck("echo").then(() => true, () => false);
}

/** Opens a client that does not reconnect. @param {Round} round @param {string} url @param {object} [extraQuery] @returns {Promise<Socket>} */
export async function openIdle({ setup, provider }, url, extraQuery) {
  const query = { user: "visitor", team: "visitors" };
  const auth = { token: await provider?.issue({ ...query, seconds: 600 }) };
  return io(url + setup.namespace, { forceNew: true, reconnection: false, transports: ["websocket"], query: { ...query, ...extraQuery }, auth });
}

/**
 * Connects a client that only its node disconnects. Tabs also leave a faulty node through actions and expiring tokens, which would hide a bug.
 * @param {Round} round @param {{id: string, url: string}} node @returns {Promise<Socket>}
 */
export async function connectIdle(round, { id, url }) {
  let refusal;
  async function attempt() {
    const client = await openIdle(round, url);
    refusal = await new Promise((resolve) => client.on("connect", resolve).on("connect_error", resolve).io.on("close", resolve));
    if (client.connected && (await getsAck(round.history, client))) return client;
    client.close();
  }
  return round.site.until(`a new client at ${id}`, attempt, () => `${refusal}`);
}

/**
 * What a tab has lacked from the time `since` on.
 * @param {import("./history.mjs").Story} story @param {string} name @param {number} since
 * @param {boolean} canMove whether the tab can avoid the faulty node. Otherwise the end of its connection is enough
 * @returns {("connection" | "ack" | "note")[]}
 */
function needsOf({ tabs, calls, notes }, name, since, canMove) {
  const { closed, loggedOut, refusal, connections, sockets } = tabs.find((tab) => tab.name === name);
  const isOffline = connections.at(-1)?.ended !== Infinity;
  // The checks after the fault decide whether a refusal was final.
  if (closed || loggedOut || refusal === "TokenRevoked" || (!canMove && (isOffline || connections.at(-2)?.ended > since))) return [];
  const hasAck = calls.some((call) => call.tab === name && call.name !== "renew" && call.at > since && call.confirmed < Infinity);
  const hasNote = sockets.some(({ received }) => received.some(({ note }) => notes.get(note)[0].at > since));
  const needs = [...(hasAck ? [] : ["ack"]), ...(hasNote ? [] : ["note"])];
  return isOffline && needs.length > 0 ? ["connection"] : needs;
}

/**
 * Waits until each tab has got an ack for a new event, and a new note. The idle client needs the same, unless its node closes it.
 * @param {Round} round @param {Socket} idle
 */
export async function untilServed({ history, setup, site, users, backend }, idle) {
  // A client in Python keeps its address.
  const canMove = ({ client }) => Boolean(setup.balancer || client);
  const since = history.now();
  let waiting = users.tabs.map((tab) => ({ tab }));
  async function probe() {
    const story = read(history.events);
    waiting = waiting.map(({ tab }) => ({ tab, needs: needsOf(story, tab.name, since, canMove(tab)) })).filter(({ needs }) => needs.length > 0);
    for (const { tab, needs } of waiting) {
      if (needs.includes("ack")) tab.ask("echo");
      if (needs.includes("note")) backend.emit(`user:${tab.profile.user}`);
    }
    return waiting.length === 0 || delay(500);
  }
  await site.until("service during the fault", probe, () => waiting.map(({ tab, needs }) => `${tab.name} gets no ${needs.join(" and no ")}`));

  let hasNote = false;
  idle.on("msg", () => (hasNote = true));
  async function probeIdle() {
    if (!idle.connected) return true;
    if (hasNote) return getsAck(history, idle);
    backend.emit(idle.id);
    await delay(300);
  }
  await site.until("the faulty node to serve or close its idle client", probeIdle, () => ({ hasNote }));
  idle.close();
}

/**
 * Fails if a node closes a client before the cluster is whole again.
 * @param {Round} round @param {() => Promise<unknown>} fault
 */
export async function assertNobodyIsClosed(round, fault) {
  const { site } = round;
  const clients = await Promise.all(site.nodes.map((node) => connectIdle(round, node)));
  await fault();
  await site.untilWhole();
  const closing = site.nodes.filter((_, at) => !clients[at].connected).map(({ id }) => id);
  if (closing.length > 0) throw new Error(`all nodes had the same fault, but these have closed a client: ${closing.join(", ")}`);
  for (const client of clients) client.close();
}
