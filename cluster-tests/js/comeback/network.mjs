// TCP proxies, which can drop or refuse connections as a firewall does, and break the connections of clients.
// They run in a thread of their own, so that the work of the clients delays no heartbeat.

import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setPriority } from "node:os";
import { Worker, isMainThread, parentPort, workerData } from "node:worker_threads";

/** @typedef {Map<string, "dropped" | "refused">} Blocks The rule of each blocked proxy, by its address. */

/** With a long queue, a busy machine would accept each connection only after its node has given it up, and so never catch up. */
const BACKLOG = 16;

export const portOf = (address) => Number(address.split(":")[1]);

/**
 * `setBlocks` replaces all rules. Both functions resolve when the proxies have obeyed.
 * @param {{after(end: () => unknown): void}} hooks
 * @param {{proxy: string, target: string}[]} routes
 * @returns {Promise<{setBlocks(blocks: Blocks): Promise<unknown>, breakAt(proxies: string[]): Promise<unknown>}>}
 */
export async function startNetwork(hooks, routes) {
  const thread = new Worker(new URL(import.meta.url), { workerData: routes });
  hooks.after(() => thread.terminate());
  let lastOrder = once(thread, "message");
  await lastOrder;
  function send(order) {
    lastOrder = lastOrder.then(() => {
      thread.postMessage(order);
      return once(thread, "message");
    });
    return lastOrder;
  }
  return { setBlocks: (blocks) => send({ blocks }), breakAt: (proxies) => send({ proxies }) };
}

/** One connection through a proxy. While packets are dropped, neither its bytes nor its end get through. */
class Link {
  #far;
  /** The writes and closes that wait for the repair. */
  #held = [];

  constructor(route, near) {
    this.route = route;
    this.near = near;
    this.#forward(near, () => this.#far);
    // The target never learns of a connection that is given up before the repair.
    near.on("close", () => this.#far || route.links.delete(this));
  }

  #forward(from, to) {
    const pass = (step) => (this.route.rule === "dropped" ? this.#held.push(step) : step());
    from.on("data", (bytes) => pass(() => to()?.write(bytes)));
    from.on("error", () => {});
    from.on("close", () => pass(() => this.route.links.delete(this) && to()?.destroySoon()));
  }

  flow() {
    if (!this.#far) {
      this.#far = connect({ host: "127.0.0.1", port: portOf(this.route.target), noDelay: true });
      this.#forward(this.#far, () => this.near);
    }
    for (const step of this.#held.splice(0)) step();
  }

  destroy() {
    this.route.links.delete(this);
    this.near.destroy();
    this.#far?.destroy();
  }
}

class Route {
  links = new Set();
  /** A route that does not listen yet refuses connections. */
  rule = "refused";
  #server = createServer({ noDelay: true }, (near) => this.#accept(near));

  constructor({ proxy, target }) {
    this.proxy = proxy;
    this.target = target;
  }

  #accept(near) {
    const link = new Link(this, near);
    this.links.add(link);
    if (!this.rule) link.flow();
  }

  breakLinks() {
    for (const link of this.links) link.destroy();
  }

  async setRule(rule) {
    const before = this.rule;
    if (rule === before) return;
    this.rule = rule;
    if (rule === "refused") {
      this.#server.close();
      this.breakLinks();
    } else if (before === "refused") {
      await once(this.#server.listen(portOf(this.proxy), "127.0.0.1", BACKLOG), "listening");
    } else if (!rule) {
      for (const link of this.links) link.flow();
    }
  }
}

async function serve(routes) {
  try {
    // A real network does not wait for the CPU. On Linux, this applies only to the thread.
    setPriority(-10);
  } catch {
    // Only root may do that.
  }
  async function obey({ blocks, proxies }) {
    if (blocks) await Promise.all(routes.map((route) => route.setRule(blocks.get(route.proxy))));
    else for (const route of routes) if (proxies.includes(route.proxy)) route.breakLinks();
    parentPort.postMessage("done");
  }
  parentPort.on("message", obey);
  await obey({ blocks: new Map() });
}

if (!isMainThread) await serve(workerData.map((route) => new Route(route)));
