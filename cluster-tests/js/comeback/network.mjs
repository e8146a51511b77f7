// TCP proxies, which can hold back all bytes between two nodes, and break the connections of clients.
// They run in a thread of their own, so that the work of the clients delays no heartbeat.

import { once } from "node:events";
import { readFileSync, readdirSync, readlinkSync } from "node:fs";
import { connect, createServer } from "node:net";
import { setPriority } from "node:os";
import { Worker, isMainThread, parentPort, workerData } from "node:worker_threads";

/** @typedef {{pid: number, to: string}} Cut The connections of this process to this proxy carry nothing. */

/** With a long queue, a busy machine would accept each connection only after its node has given it up, and so never catch up. */
const BACKLOG = 16;

const portOf = (address) => Number(address.split(":")[1]);

/**
 * @param {{after(end: () => unknown): void}} hooks
 * @param {{proxy: string, target: string}[]} routes
 * @returns {Promise<{setCuts(cuts: Cut[]): void, breakAt(proxies: string[]): void}>}
 */
export async function startNetwork(hooks, routes) {
  const thread = new Worker(new URL(import.meta.url), { workerData: routes });
  hooks.after(() => thread.terminate());
  await once(thread, "message");
  return { setCuts: (cuts) => thread.postMessage({ cuts }), breakAt: (proxies) => thread.postMessage({ proxies }) };
}

/** Returns an empty list after an error, as for a process or a file that has just ended. */
function attempt(call) {
  try {
    return call();
  } catch {
    return [];
  }
}

/** All peers dial the same address, so only Linux's table of sockets tells them apart. Returns `from to` with the ports of each cut connection. */
function findConnections(cuts) {
  if (cuts.length === 0) return [];
  const rows = [...readFileSync("/proc/net/tcp", "latin1").matchAll(/:(\w{4}) \w+:(\w{4}) 01(?: +\S+){5} +(\d+)/g)];
  return cuts.flatMap(({ pid, to }) => {
    const files = attempt(() => readdirSync(`/proc/${pid}/fd`)).flatMap((fd) => attempt(() => readlinkSync(`/proc/${pid}/fd/${fd}`)));
    const own = rows.filter(([, , far, inode]) => parseInt(far, 16) === portOf(to) && files.includes(`socket:[${inode}]`));
    return own.map(([, near]) => `${parseInt(near, 16)} ${portOf(to)}`);
  });
}

async function serve(routes) {
  // A real network does not wait for the CPU. On Linux, this applies only to the thread, and needs root.
  attempt(() => setPriority(-10));
  const [links, unsorted] = [new Set(), []];
  let cuts = [];
  function apply(someLinks, someCuts) {
    const held = findConnections(someCuts);
    for (const { ports, ends } of someLinks) for (const end of ends) end[held.includes(ports) ? "pause" : "resume"]();
  }
  function accept(near, { proxy, target }) {
    const far = connect({ host: "127.0.0.1", port: portOf(target), noDelay: true });
    const link = { proxy, ports: `${near.remotePort} ${portOf(proxy)}`, ends: [near, far] };
    links.add(link);
    for (const [from, to] of [link.ends, link.ends.toReversed()]) {
      from.pause().on("data", (bytes) => to.write(bytes));
      from.on("error", () => {}).on("close", () => links.delete(link) && to.destroySoon());
    }
    far.on("connect", () => {
      if (!cuts.some(({ to }) => to === proxy)) apply([link], []);
      // The table of sockets is expensive to read, so new connections share one look at it.
      else if (unsorted.push(link) === 1) setTimeout(() => apply(unsorted.splice(0), cuts), 200);
    });
  }
  for (const route of routes) {
    const server = createServer({ noDelay: true }, (near) => accept(near, route));
    await once(server.listen(portOf(route.proxy), "127.0.0.1", BACKLOG), "listening");
  }
  parentPort.on("message", (order) => {
    if (order.cuts) apply(links, (cuts = order.cuts));
    else for (const { proxy, ends } of links) if (order.proxies.includes(proxy)) for (const end of ends) end.destroy();
  });
  parentPort.postMessage("ready");
}

if (!isMainThread) await serve(workerData);
