// Clusters with default timeouts for the storm and the soak, and what their clients need.

import { execFileSync } from "node:child_process";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { Cluster, path } from "../../../workers/test/lib/cluster.mjs";
import { signToken } from "../../../workers/test/lib/tokens.mjs";
import { SECRET } from "../push/push.mjs";

/** The defaults of a node, where the helper for tests has longer times or no disk. */
export const DEFAULTS = {
  "cluster.lease": "3s",
  "gateway.worker_timeout": "20s",
  "gateway.no_worker_timeout": "5s",
  "raft.durability": "fsync",
  "raft.propose_timeout": "5s",
  "raft.election_timeout_min": "250ms",
  "raft.election_timeout_max": "500ms",
};

/** The first node starts alone. Without this it would have no thread for consensus, unlike a node in production. */
export const CONSENSUS_THREAD = { "raft.threads": 1 };

export const range = (length) => Array.from({ length }, (_, number) => number);
export const portOf = (node) => Number(node.addresses.listen.split(":").at(-1));

/** Signed here, because a call for each client would take longer than the storm. */
export const tokenOf = (user, seconds) => signToken(SECRET, { sub: user }, seconds);

/** @param {string[]} features */
export const hasTokens = (features) => features.includes("tokens") || features.includes("workers");

/** The events with which a new client logs in, and joins a room of its own and a room of ten. */
export const greetings = (user) => [["login", `u${user}`], ["join", `user:${user}`], ["join", `room:${Math.floor(user / 10)}`]];

/** Starts a worker with the events of the relay. */
export async function startWorker(cluster, node, env = {}) {
  const file = fileURLToPath(new URL("worker.cjs", import.meta.url));
  const worker = cluster.spawn(file, [node], { NODE_PATH: path("node_modules"), ...env });
  await worker.until("a linked worker", async () => (await node.metric("flotilla_workers")) > 0);
  return worker;
}

/**
 * Starts `count` nodes. `features` may have `recovery`, `tls`, `tokens`, and `workers`: one for each of the first three nodes, behind tokens.
 * Resolves to the cluster, its workers, and the options of a `LightClient`.
 */
export async function startSetup(count, features, more = {}) {
  const cluster = new Cluster();
  const [settings, env, client] = [{ ...DEFAULTS, apps: "relay", ...more }, {}, {}];
  if (features.includes("workers")) settings.apps = "gateway";
  if (hasTokens(features)) Object.assign(settings, { "auth.namespaces": "*", "auth.secrets": SECRET });
  if (features.includes("recovery")) settings["namespaces./.recovery.max_age"] = "2m";
  if (features.includes("tls")) {
    const [certificate, key] = ["certificate.pem", "key.pem"].map((name) => join(cluster.directory, name));
    const subject = ["-subj", "/CN=storm", "-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=critical,CA:FALSE"];
    const files = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", key, "-out", certificate];
    execFileSync("openssl", ["req", "-x509", ...subject, ...files], { stdio: "pipe" });
    Object.assign(settings, { "listen.tls.certificate": certificate, "listen.tls.key": key });
    [env.NODE_EXTRA_CA_CERTS, client.ca] = [certificate, readFileSync(certificate, "utf8")];
  }
  try {
    await cluster.start(3, settings);
    while (cluster.nodes.length < count) await cluster.addNode(settings);
    if (client.ca) for (const node of cluster.nodes) node.workersUrl = node.workersUrl.replace("ws:", "wss:");
    const hosts = features.includes("workers") ? cluster.nodes.slice(0, 3) : [];
    return { cluster, client, workers: await Promise.all(hosts.map((node) => startWorker(cluster, node, env))) };
  } catch (error) {
    await cluster.stop();
    throw error;
  }
}
