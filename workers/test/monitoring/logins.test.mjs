// The status must show refused logins and failing handlers for each kind of backend, and its advice must find the cause.

import assert from "node:assert/strict";
import { test } from "node:test";
import { followAdvice, prints } from "../lib/advice.mjs";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { path, startCluster, untilWorkers } from "../lib/cluster.mjs";
import { PUSH_KEY, startPushCluster } from "../python/push.mjs";

const ENVIRONMENT = { NODE_OPTIONS: `--require "${path("node/register.js")}"`, CHECKS_HANDSHAKES: "1" };
const REFUSED = /^connection attempts used to succeed/;
const FAILING = /^connection handlers fail/;
const CAUSE = /database is down/;
const USERS = [1, 2, 3, 4, 5].map((user) => ({ query: { user }, auth: { user } }));

/** @type {(t: import("node:test").TestContext, app: string) => Promise<any>} */
async function startNode(t, app) {
  const cluster = await startCluster(t, 1);
  cluster.spawn(path(`test/apps/${app}`), cluster.nodes, ENVIRONMENT);
  await untilWorkers(cluster.nodes, 1);
  return cluster.nodes[0];
}

/** @type {(node: any, pattern: RegExp) => Promise<string | undefined>} */
const findWarning = async (node, pattern) => (await node.status()).warnings.find((it) => pattern.test(it));

/**
 * Lets each user try once, and runs the command that the warning advises.
 * @param {import("node:test").TestContext} t
 * @param {any} node
 * @param {{ users: object[], warning: RegExp, cause: RegExp }} incident
 */
async function checkIncident(t, node, { users, warning, cause }) {
  for (const user of users) open(t, node.url, user);
  const watch = await followAdvice(t, node, warning);
  const { degraded, warnings } = await node.status();
  assert.equal(degraded, false);
  assert.doesNotMatch(warnings.join(), /private|127\.0/);
  open(t, node.url, users[0]);
  await prints(watch, cause);
}

test("a broken login shows in the status", { concurrency: true }, async (t) => {
  const incidents = [
    ["js", "io.use", REFUSED, CAUSE],
    ["js", "allowRequest", REFUSED, CAUSE],
    ["js", "io.engine.use", REFUSED, /refused/],
    ["js", "response", REFUSED, /refused/],
    ["js", "connection", FAILING, CAUSE],
    ["py", "refusal", REFUSED, CAUSE],
    ["py", "error", FAILING, CAUSE],
  ];
  const ofWorkers = incidents.map(([language, step, warning, cause]) =>
    t.test(`${language}: ${step}`, async (t) => {
      const node = await startNode(t, `incidents.${language}`);
      const [client] = await Promise.all(USERS.map((user) => connect(t, node.url, user)));
      await ask(client, "break", step);
      await checkIncident(t, node, { users: USERS, warning, cause });
      if (warning !== REFUSED) return;
      await ask(client, "break", "");
      await connect(t, node.url, USERS[1]);
      assert.equal(await findWarning(node, REFUSED), undefined);
    }),
  );
  const ofTokens = t.test("tokens", async (t) => {
    const settings = { "auth.namespaces": "*", "auth.secrets": "s".repeat(32), "engine.trust_proxy": true };
    const [node] = (await startPushCluster(t, 1, { ...settings, apps: "push" })).nodes;
    const request = { method: "POST", headers: { authorization: `Bearer ${PUSH_KEY}` }, body: '{"sub":"7"}' };
    const { token } = await (await fetch(`${node.pushUrl}/v1/token`, request)).json();
    for (let count = 0; count < 3; count++) await connect(t, node.url, { auth: { token } });
    const users = USERS.map((_, number) => ({
      auth: { token: `${token}x` },
      extraHeaders: { "x-forwarded-for": `203.0.113.${number}` },
    }));
    await checkIncident(t, node, { users, warning: REFUSED, cause: /refused.*token/ });
  });
  await Promise.all([...ofWorkers, ofTokens]);
});

test("errors of NestJS gateways count as failures, and their responses do not", async (t) => {
  const node = await startNode(t, "nest/errors.js");
  for (const kind of ["ws", "http", "filtered"]) await connect(t, node.url, { auth: { kind } });
  const client = await connect(t, node.url);
  const failures = async () => [
    await node.metric("flotilla_events_failed_total"),
    await node.metric("flotilla_connection_handlers_failed_total"),
  ];
  for (const kind of ["refusal", "error", "late", "refusal"]) await next(client.emit("enter", kind), "exception");
  const kinds = ["ws", "http", "filtered", "observable", "error", "error", "error", "error"];
  for (const kind of kinds) await next(client.emit("save", kind), "exception");
  const watch = await followAdvice(t, node, /handlers fail for "save"/);
  assert.deepEqual(await failures(), [7, 1]);
  client.emit("save", "error");
  await prints(watch, CAUSE);
});
