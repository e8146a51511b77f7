// TCP proxies, which can drop or refuse connections as a firewall does, limit their bandwidth, and break the connections of clients.
// They run in a thread of their own, so that the work of the clients delays no heartbeat.

import { once } from "node:events";
import { connect, createServer } from "node:net";
import { setPriority } from "node:os";
import { Worker, isMainThread, parentPort } from "node:worker_threads";
import { addressReserver } from "./ports.mjs";

/** @typedef {"dropped" | "refused" | "narrow"} Rule */
/** @typedef {(route: {from: any, to: any}) => unknown} Selector */

/** What each connection of a narrow route carries towards its target. */
const NARROW_BYTES_PER_MS = 100;

/** With a long queue, a busy machine would accept each connection only after its node has given it up, and so never catch up. */
const BACKLOG = 16;

export const portOf = (address) => Number(address.split(":")[1]);

/** Each method resolves when the proxies have obeyed. */
export class Network {
  #routes = [];
  #blocks = new Set();
  #lastOrder = Promise.resolve();
  #thread;
  #reserve;

  /** @param {{after(end: () => unknown): void}} hooks */
  constructor(hooks) {
    this.#reserve = addressReserver(hooks);
    hooks.after(() => this.#thread?.terminate());
  }

  /** The route's address `proxy` leads to the address `target`. `from` and `to` are only for selectors. */
  async addRoute(from, to, target) {
    const route = { from, to, target, proxy: await this.#reserve() };
    this.#routes.push(route);
    await this.#update();
    return route;
  }

  /** Resolves to the function that removes this rule. @param {Selector} selects @param {Rule} rule */
  async block(selects, rule) {
    const block = { selects, rule };
    this.#blocks.add(block);
    await this.#update();
    return () => {
      this.#blocks.delete(block);
      return this.#update();
    };
  }

  /** @param {Selector} selects */
  breakLinks(selects) {
    return this.#update(selects);
  }

  #update(breaks = () => false) {
    const orders = this.#routes.map((route) => ({
      proxy: route.proxy,
      target: route.target,
      rule: [...this.#blocks].findLast(({ selects }) => selects(route))?.rule,
      isBroken: breaks(route),
    }));
    this.#thread ??= new Worker(new URL(import.meta.url));
    this.#lastOrder = this.#lastOrder.then(() => {
      this.#thread.postMessage(orders);
      return once(this.#thread, "message");
    });
    return this.#lastOrder;
  }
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
    near.on("data", (bytes) => {
      if (route.rule !== "narrow") return;
      near.pause();
      setTimeout(() => near.resume(), bytes.length / NARROW_BYTES_PER_MS);
    });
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
    if (this.rule !== "dropped") link.flow();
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
    } else if (rule !== "dropped") {
      for (const link of this.links) link.flow();
    }
  }
}

function serve() {
  try {
    // A real network does not wait for the CPU. On Linux, this applies only to the thread.
    setPriority(-10);
  } catch {
    // Only root may do that.
  }
  const routes = [];
  parentPort.on("message", async (orders) => {
    for (const [at, order] of orders.entries()) {
      routes[at] ??= new Route(order);
      await routes[at].setRule(order.rule);
      if (order.isBroken) routes[at].breakLinks();
    }
    parentPort.postMessage("done");
  });
}

if (!isMainThread) serve();
