// The official clients of a row: some at each node, and some behind each balancer.

import { io } from "socket.io-client";
import { signToken } from "../../../workers/test/lib/tokens.mjs";
import { PollingAgent } from "../comeback/tabs.mjs";
import { SECRET } from "../push/push.mjs";
import { PAUSE_TIMEOUTS } from "./site.mjs";

/**
 * @typedef {object} Client
 * @property {string} name also its user and its room
 * @property {import("socket.io-client").Socket} socket
 * @property {string} [key] for placement
 * @property {string} [problem] why its last attempt or connection has ended
 * @property {() => void} close
 */

/** @param {import("./site.mjs").Site} deployment @returns {Client} */
function open({ hasShortPings }, name, url, transports, key) {
  const agent = new PollingAgent({ keepAlive: true });
  const socket = io(url, {
    forceNew: true,
    transports,
    transportOptions: { polling: { agent } },
    query: key && { key },
    auth: { token: signToken(SECRET, { sub: name, rooms: [name] }) },
    ...(hasShortPings && { timeout: PAUSE_TIMEOUTS.connectMs }),
  });
  function close() {
    socket.close();
    agent.destroy();
  }
  const client = { name, socket, key, close };
  socket.on(
    "connect_error",
    ({ message, description }) => (client.problem = `${message} ${description?.message ?? description ?? ""}`),
  );
  socket.on("disconnect", (reason) => (client.problem = reason));
  return client;
}

/** One client at each node, which knows no other address. @param {string} prefix */
export function openAtNodes(deployment, prefix) {
  return Object.entries(deployment.roles).map(([role, { addresses }]) =>
    open(deployment, `${prefix}-${role}`, `http://${addresses.listen}`, ["websocket"]),
  );
}

/**
 * These clients begin at each node, and come back through HAProxy. With placement, each node has a client that is
 * pinned to each worker.
 */
export function openWebSockets(deployment) {
  const { roles, workers, balancers, setup } = deployment;
  const keys = setup.hasPlacement ? workers.map(({ process }) => process.name) : [undefined];
  return Object.entries(roles).flatMap(([role, { addresses }]) =>
    keys.map((key) => {
      const client = open(
        deployment,
        `websocket-${role}${key ? `-${key}` : ""}`,
        `http://${addresses.listen}`,
        ["websocket"],
        key,
      );
      client.socket.io.on("reconnect_attempt", () => (client.socket.io.uri = balancers.haproxy));
      return client;
    }),
  );
}

/** The handshakes of the polling clients leave together, so that round robin gives each node one of them. */
export function openBehindBalancers(deployment) {
  const { nodes, balancers, setup } = deployment;
  return Object.entries(balancers).flatMap(([balancer, url]) => [
    ...nodes.map((_, at) =>
      open(deployment, `polling-${balancer}-${at + 1}`, url, ["polling"], setup.hasPlacement ? `doc-${at}` : undefined),
    ),
    open(deployment, `upgrading-${balancer}`, url, ["polling", "websocket"]),
  ]);
}
