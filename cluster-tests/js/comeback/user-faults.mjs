// The faults that bring clients of their own, to test logins and the list of users.

import { rmSync } from "node:fs";
import { setTimeout as delay } from "node:timers/promises";
import { io } from "socket.io-client";
import { connectIdle, openIdle } from "./serving.mjs";

/** @import { Round } from "./round.mjs" */

/** The shortest delay of the official client. */
const RECONNECT_DELAY = 500;

/** So many guests must get in beside a broken worker. */
const GUESTS = 3;

/** Other clients log in between the attempts of a guest. So a worker with its fair share can get several in a row. */
const MAX_FAILED_LOGINS = 24;

/**
 * Kills a node. The user of the socket `previous` then connects to another one, without recovery.
 * @param {Round} round @param {any} node @param {number} seconds @param {string} [previous]
 */
export async function killNode(round, node, seconds, previous) {
  const [other] = round.site.without(node);
  async function comeBack() {
    await delay(RECONNECT_DELAY);
    const client = await openIdle(round, other.url);
    client.on("connect_error", () => client.close());
    client.on("connect", () => {
      round.history.add("return", { previous, socket: client.id, node: other.id });
      client.close();
    });
  }
  await node.restart("SIGKILL", seconds, () => previous && comeBack());
}

/**
 * Opens two guests at each node, which send no CONNECT after their handshakes. The result lets them send it, and
 * resolves when each has its verdict. The application checks that their sockets have the values of `allowRequest`.
 * @param {Round} round @returns {Promise<(() => Promise<void>) | undefined>}
 */
export async function holdHandshakes({ provider, setup, site }) {
  if (!setup.checkedRequests) return undefined;
  const query = { user: "visitor", team: "visitors" };
  let release;
  const released = new Promise((resolve) => (release = resolve));
  const auth = (send) => released.then(async () => send({ token: await provider?.issue({ ...query, seconds: 600 }) }));
  const options = {
    forceNew: true,
    transports: ["websocket"],
    reconnectionDelayMax: 1000,
    query: { ...query, slow: true },
    auth,
  };
  const guests = [...site.nodes, ...site.nodes].map(({ url }) => io(url + setup.namespace, options));
  for (const guest of guests) guest.on("connect", () => guest.close());
  await site.until("the handshakes of slow guests", () =>
    guests.every((guest) => guest.io.engine?.readyState === "open"),
  );
  return async () => {
    release();
    await site.until("the slow guests to come back by themselves", () => !guests.some((guest) => guest.active));
  };
}

/** Resolves to a new client, once its login has succeeded, failed, or begun to hang. */
async function logIn(round, node) {
  const { history, site } = round;
  const guest = `${history.nextId()}`;
  const client = await openIdle(round, node.url, { guest });
  let hasEnded = false;
  client.on("connect_error", () => (hasEnded = true)).io.on("close", () => (hasEnded = true));
  const isOver = () => client.connected || hasEnded || history.events.some((event) => event.guest === guest);
  await site.until(`the login of a guest at ${node.id}`, isOver);
  return client;
}

/** Breaks the worker that its node prefers. Retries must reach the others. @param {Round} round */
export async function breakLogins(round, { how }) {
  const { history, roles, site } = round;
  const idle = await connectIdle(round, roles.workersNode);
  site.readMarks();
  const mark = history.events.find(({ type, socket }) => type === "mark" && socket === idle.id);
  idle.close();
  const worker = site.workers.find(({ process }) => process.name === mark?.process) ?? roles.worker;
  await worker.inject(`logins ${how}`, async () => {
    const file = site.write(`logins-${how}-${worker.process.name}`, "");
    const since = history.events.length;
    let admitted = 0;
    let failed = 0;
    let previous;
    while (admitted < GUESTS && failed < MAX_FAILED_LOGINS) {
      const guest = await logIn(round, roles.workersNode);
      // Guests that stayed would fill the broken worker, and so hide a wrong choice.
      previous?.close();
      previous = guest;
      failed = guest.connected ? 0 : failed + 1;
      if (guest.connected) admitted += 1;
      else await delay(RECONNECT_DELAY / 2);
    }
    previous.close();
    rmSync(file);
    // A busy machine can take the healthy workers away.
    const isOnlyFault = !history.events.slice(since).some(({ type }) => type === "trouble" || type === "exception");
    if (admitted < GUESTS && isOnlyFault)
      throw new Error(`${failed} logins in a row have failed, although only ${worker.process.name} is broken`);
  });
}

/** With the handover `reconnect`, a client that stays connected would send its events into nothing. @param {Round} round */
export async function crashWorkers(round) {
  const { setup, site } = round;
  const clients = await Promise.all(site.nodes.map((node) => connectIdle(round, node)));
  await Promise.all(site.workers.map((worker) => worker.inject("SIGKILL", () => worker.stop("SIGKILL"))));
  if (setup.handover === "reconnect")
    await site.until("the nodes to close the clients of the last worker", () => !clients.some((it) => it.connected));
  // Some tabs come back before a worker does.
  await delay(2 * RECONNECT_DELAY);
  for (const worker of site.workers) worker.start();
  for (const client of clients) client.close();
}
