// Three nodes, a backend, and users of page.mjs in Chromium.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createServer } from "node:http";
import { json } from "node:stream/consumers";
import { buildSync } from "esbuild";
import { Deployment } from "../../test/lib/deployment.mjs";
import { PATIENT, path, until as untilWithin } from "../../test/lib/cluster.mjs";
import { signToken } from "../../test/lib/tokens.mjs";

const SECRET = "the-secret-that-signs-the-tokens";
const KEY = "the-key-that-may-do-everything";
const PAGE = buildSync({ entryPoints: [path("client/test/page.mjs")], bundle: true, write: false }).outputFiles[0].text;

/** A case can need several timeouts of 12 s in a row, if the machine stalls. */
export const until = (what, probe, state) => untilWithin(what, probe, state, 120_000);

/** Stores each `say` once, and emits it to its room. The texts in `failing` get 503, and the text `spam` gets 403. */
async function startBackend(t) {
  const backend = { attempts: [], stored: new Map(), failing: new Set() };
  const server = createServer(async (request, response) => {
    if (request.method === "GET") return response.setHeader("content-type", "text/html").end();
    const { data } = await json(request).catch(() => ({}));
    if (!data) return response.destroy();
    const [room, text, id] = data.args;
    backend.attempts.push(text);
    if (text === "spam") return response.writeHead(403).end();
    if (backend.failing.has(text)) return response.writeHead(503).end();
    backend.stored.set(id, { user: data.session.user, text });
    const emit = { to: { rooms: [room] }, event: "said", args: [text] };
    response.setHeader("idempotency-key", id).end(JSON.stringify({ calls: [{ emit }], ack: [`stored ${text}`] }));
  }).listen(0, "127.0.0.1");
  t.after(() => server.close().closeAllConnections());
  await once(server, "listening");
  backend.url = `http://127.0.0.1:${server.address().port}/`;
  backend.textsOf = (user) => [...backend.stored.values()].filter((it) => it.user === user).map((it) => it.text);
  return backend;
}

async function startNodes(t, program, settings) {
  const cluster = new Deployment(t);
  await cluster.planNodes(3, {
    ...PATIENT,
    apps: "push",
    "push.keys": KEY,
    "auth.namespaces": "/",
    "auth.secrets": SECRET,
    "namespaces./.recovery.max_age": "2m",
    "presence.rooms": "doc:*",
    "presence.grace": "1s",
    "webhook.secrets": `whsec_${"A".repeat(32)}`,
    "webhook.events": "say",
    "limits.event_rate": 5,
    "cluster.lease": "5s",
    "raft.durability": "os",
    "raft.propose_timeout": "3s",
    ...settings,
  });
  for (const node of cluster.nodes) node.program = program;
  await cluster.startNodes();
  return cluster;
}

export async function startSite(t, browser, program, settings) {
  const backend = await startBackend(t);
  const cluster = await startNodes(t, program, { "webhook.url": backend.url, ...settings });
  const users = new Map();
  const page = await browser.newPage();
  t.after(() => page.close());
  const pageErrors = [];
  page.on("pageerror", (error) => pageErrors.push(error.stack));
  await page.exposeFunction("fetchToken", (id) => users.get(id).token());
  await page.exposeFunction("updateView", (id, action, key, value) => {
    const { view } = users.get(id);
    if (action === "add") view[key].push(value);
    else view[key] = value;
  });
  await page.goto(backend.url);
  await page.addScriptTag({ content: PAGE });

  /** Resolves to a connected user. `panels` maps the names of components to their rooms. `view` is what they show. */
  async function open(subtest, name, panels, { nodes = cluster.nodes, seconds, ...options } = {}) {
    const id = `${name} ${users.size}`;
    /** Calls `act` in the page with the user's `{client, show, publish}`. */
    const run = (act, ...args) => page.evaluate(`(${act})(users["${id}"], ...${JSON.stringify(args)})`);
    const user = {
      run,
      view: { said: [], cursors: [], errors: [] },
      claims: { sub: name, may_join: ["doc:*", "presence:doc:*"] },
      tokens: 0,
      token() {
        user.tokens++;
        return user.claims && signToken(SECRET, { ...user.claims, iat: Date.now() / 1000 }, seconds);
      },
      show: (panels) => run(({ show }, panels) => show(panels), panels),
      /** Resolves to the ack, or to the code of the rejection. */
      say: (room, text) => run(({ client }, ...args) => client.send("say", ...args).catch((it) => it.code), room, text),
      sees: (what, probe) =>
        until(
          `${name} to see ${what}`,
          () => probe(user.view),
          () => user.view,
        ),
      async node() {
        const url = await run(({ client }) => client.socket.io.uri);
        return cluster.nodes.find((node) => node.url === url);
      },
    };
    users.set(id, user);
    await page.evaluate((args) => globalThis.addUser(...args), [id, nodes.map((node) => node.url), options]);
    subtest.after(() => run(({ client }) => client.close()));
    await user.show(panels);
    const isListed = (panel) => panel?.status === "joined" && panel.members?.split(",").includes(name);
    await user.sees("the connection", (view) => view.client?.status === "connected");
    await user.sees("the rooms", (view) => Object.keys(panels).every((panel) => isListed(view[panel])));
    return user;
  }

  /** Makes a call of the HTTP API, and retries temporary failures. */
  function call(name, body) {
    return until(`the call ${name}`, async () => {
      const options = { method: "POST", headers: { authorization: `Bearer ${KEY}` }, body: JSON.stringify(body) };
      const response = await fetch(`http://${cluster.nodes[0].addresses.push}/v1/${name}`, options);
      const result = await response.json();
      assert.ok(response.ok || response.status >= 500, JSON.stringify(result));
      return response.ok && result;
    });
  }

  return { backend, cluster, open, call, pageErrors };
}
