// The checks that run while a fault lasts.

import { setTimeout as delay } from "node:timers/promises";
import { io } from "socket.io-client";
import { read } from "./history.mjs";

/** @import { Round } from "./round.mjs" */

/**
 * What a tab has lacked from the time `since` on.
 * @param {import("./history.mjs").Story} story @param {string} name @param {number} since
 * @param {boolean} canMove whether the tab can avoid the faulty node. Otherwise the end of its connection is enough
 * @returns {("connection" | "ack" | "note")[]}
 */
function needsOf({ tabs, calls, notes }, name, since, canMove) {
  const { closed, refusal, connections, sockets } = tabs.find((tab) => tab.name === name);
  const isOffline = connections.at(-1)?.ended !== Infinity;
  // The checks after the fault decide whether a refusal was final.
  if (closed || refusal === "TokenRevoked" || (!canMove && (isOffline || connections.at(-2)?.ended > since))) return [];
  const hasAck = calls.some((call) => call.tab === name && call.name !== "renew" && call.at > since && call.confirmed < Infinity);
  const hasNote = sockets.some(({ received }) => received.some(({ note }) => notes.get(note)[0].at > since));
  const needs = [...(hasAck ? [] : ["ack"]), ...(hasNote ? [] : ["note"])];
  return isOffline && needs.length > 0 ? ["connection"] : needs;
}

/**
 * Waits until each tab has got an ack for a new event, and a new note.
 * @param {Round} round @param {() => Promise<unknown>} [isOver] whether the fault has ended by itself
 */
export async function untilServed({ history, setup, site, users, backend }, isOver) {
  // A client in Python keeps its address. The balancer does not read /readyz, so it keeps sending polls to the faulty node.
  const canMove = ({ client, profile }) => (setup.balancer ? !profile.transports.includes("polling") : Boolean(client));
  const since = history.now();
  let waiting = users.tabs.map((tab) => ({ tab }));
  async function probe() {
    const story = read(history.events);
    waiting = waiting.map(({ tab }) => ({ tab, needs: needsOf(story, tab.name, since, canMove(tab)) })).filter(({ needs }) => needs.length > 0);
    for (const { tab, needs } of waiting) {
      if (needs.includes("ack")) tab.ask("echo");
      if (needs.includes("note")) backend.emit(`user:${tab.profile.user}`);
    }
    return waiting.length === 0 || (await isOver?.()) || delay(500);
  }
  await site.until("service during the fault", probe, () => waiting.map(({ tab, needs }) => `${tab.name} gets no ${needs.join(" and no ")}`));
}

/**
 * Fails if a node closes a client before the cluster is whole again. Actions disconnect the tabs, so each node gets an idle client.
 * @param {Round} round @param {() => Promise<unknown>} fault
 */
export async function assertNobodyIsClosed({ setup, site, provider }, fault) {
  const query = { user: "visitor", team: "visitors" };
  const auth = { token: await provider?.issue({ ...query, seconds: 600 }) };
  const clients = site.nodes.map(({ url }) => io(url + setup.namespace, { forceNew: true, transports: ["websocket"], query, auth }));
  const isServed = (client) => client.timeout(3000).emitWithAck("echo").then(() => true, () => false);
  for (const client of clients) await site.until("an idle client at each node", () => isServed(client));
  const closed = [];
  for (const [at, client] of clients.entries()) client.on("disconnect", (reason) => closed.push(`${site.nodes[at].id} (${reason})`));
  await fault();
  await site.untilWhole();
  if (closed.length > 0) throw new Error(`all nodes had the same fault, but these have closed a client: ${closed.join(", ")}`);
  for (const client of clients) client.close();
}
