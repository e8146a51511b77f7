// Clusters that are large enough for parcels, and what their nodes count.

import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { connectAll, fence } from "../lib/client.mjs";
import { until } from "../lib/until.mjs";

/** On five nodes, one emit with this text is enough for a parcel. */
const PADDING = "x".repeat(20_000);

export const range = (count) => Array.from({ length: count }, (_, number) => number);

export const message = (name) => ({ name, padding: PADDING });

/** Starts a node for each element of `own`, which has its further settings. The first three vote. */
export async function start(hooks, own, common, programs) {
  const cluster = new Cluster(programs);
  hooks.after(() => cluster.stop());
  for (const settings of own.slice(0, 3)) await cluster.addNode({ ...common, ...settings });
  await cluster.start(3);
  await Promise.all(own.slice(3).map((settings) => cluster.addNode({ ...common, ...settings })));
  for (const node of cluster.nodes) node.id = node.addresses.name;
  return cluster;
}

/** The packets that these nodes have counted as `sent`, `unkept`, `fetched` or `lost`. */
export async function counted(nodes, event) {
  const series = `flotilla_parcel_packets_total{event="${event}"}`;
  const counts = await Promise.all(nodes.map((node) => node.metric(series)));
  return counts.reduce((sum, count) => sum + count);
}

/** The packets that these nodes have put into parcels, kept or not. */
export const packed = async (nodes) => (await counted(nodes, "sent")) + (await counted(nodes, "unkept"));

/**
 * Repeats `scenario` until, in one run, `senders` have sent parcels and `receivers` have fetched from parcels. On a slow
 * machine keepers confirm too late, and the packets go through the log. The assertions must hold in those runs too.
 */
export async function withParcels(senders, receivers, scenario) {
  const counts = () => Promise.all([counted(senders, "sent"), counted(receivers, "fetched")]);
  const run = async () => {
    const before = await counts();
    await scenario();
    return (await counts()).every((count, at) => count > before[at]);
  };
  await until("a run with parcels", run, async () => ({ unkept: await counted(senders, "unkept") }));
}

/** Connects one client to each node, and lets them join `room`. */
export async function membersOf(t, nodes, room, options) {
  const clients = await connectAll(t, nodes, { reconnection: false, ...options });
  await Promise.all(clients.map((client) => client.done("join", room)));
  return clients;
}

/** Takes the names of the messages that each client has got, after all emits that are committed. */
export async function heardBy(clients) {
  await fence(clients[0], clients);
  return clients.map((client) => namesIn(client.inbox.splice(0)));
}

export const namesIn = (inbox) => inbox.filter((data) => data.padding === PADDING).map((data) => data.name);
