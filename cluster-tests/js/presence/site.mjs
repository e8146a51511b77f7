// A cluster with presence, its backend, and clients that keep lists.

import { randomBytes } from "node:crypto";
import { isDeepStrictEqual } from "node:util";
import { PATIENT } from "../../../workers/test/lib/cluster.mjs";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { signToken } from "../../../workers/test/lib/tokens.mjs";
import { Deployment } from "../../../workers/test/lib/deployment.mjs";
import { until } from "../lib/until.mjs";
import { SECRET, SETTINGS, ok, open } from "../push/push.mjs";
import { Backend, WEBHOOK_SECRET } from "./backend.mjs";

export { Backend, WEBHOOK_SECRET };
export const range = (length) => Array.from({ length }, (_, number) => number);

export const tokenOf = (sub, claims) => signToken(SECRET, { sub, ...claims });

class Site extends Deployment {
  async start(count, settings = {}) {
    this.backend = await new Backend().start(this.hooks);
    const webhook = { "presence.notify": "webhook", "webhook.url": this.backend.url, "webhook.secrets": WEBHOOK_SECRET };
    const presence = { "presence.rooms": "user:*,doc:*", "presence.keys": "name", "presence.grace": "4s" };
    await this.planNodes(count, { ...PATIENT, ...SETTINGS, ...presence, ...webhook, ...settings });
    await this.startNodes();
    await until("the reset", () => this.backend.events.length > 0, () => this.nodes[0].output);
    return this;
  }

  /** Starts a stopped node again, with its data and further settings. */
  resume(node, more) {
    Object.assign(node.settings, more);
    return super.resume(node);
  }

  /** An official client that reconnects to any node. `lists` has a `Map` of members for each room that it watches, or `null`. */
  open(node, sub, claims, { namespace = "", ...options } = {}) {
    const client = open(this.hooks, node.url + namespace, { token: tokenOf(sub, claims) }, { reconnectionDelayMax: 500, ...options });
    let turn = this.nodes.indexOf(node);
    client.io.on("reconnect_attempt", () => (client.io.uri = this.running[++turn % this.running.length]?.url ?? node.url));
    Object.assign(client, { user: sub, lists: {}, packets: [] });
    return client.on("presence", (packet) => {
      const { room, members, joined = [], left = [] } = packet;
      client.packets.push(packet);
      if (members !== undefined) client.lists[room] = members && new Map();
      for (const member of members ?? joined) client.lists[room]?.set(member.user, member.info);
      for (const user of left) client.lists[room]?.delete(user);
    });
  }

  connect(...args) {
    return untilConnected(this.open(...args));
  }

  /** All members of these rooms, each as `room user`, read in small pages. */
  async members(node, rooms, namespace = "/") {
    const keys = [];
    for (let after = null; ; ) {
      const page = await ok(node, "members", { to: { namespace, rooms }, limit: 70, after });
      keys.push(...page.members.map(({ room, user }) => `${room} ${user}`));
      if (!(after = page.next)) return keys;
    }
  }

  /** Resolves when the backend has the events of all that was committed before. */
  async settle() {
    const [user, [node]] = [randomBytes(6).toString("hex"), this.running];
    const client = await this.connect(node, user);
    await until("the mark", () => this.backend.table.has(`user:${user} ${user}`));
    await ok(node, "leave", { to: { rooms: [client.id] }, rooms: [`user:${user}`] });
    await until("the end of the mark", () => !this.backend.table.has(`user:${user} ${user}`));
    client.close();
  }
}

export const startSite = (t, ...args) => new Site(t).start(...args);

export function untilList(client, room, users) {
  const listed = () => client.lists[room] && [...client.lists[room].keys()].sort();
  return until(`the list of ${room}`, () => isDeepStrictEqual(listed(), [...users].sort()), () => ({ listed: listed(), users }));
}
