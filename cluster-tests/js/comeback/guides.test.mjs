// The first application of each guide, taken from its page. Only its addresses change.
// examples/getting-started.test.mjs does the same for Rust.

import { mkdirSync, readFileSync, symlinkSync } from "node:fs";
import { join } from "node:path";
import { describe, test } from "node:test";
import { io } from "socket.io-client";
import { connect } from "../../../workers/client/dist/index.js";
import { PYTHON, Process, path, within } from "../../../workers/test/lib/cluster.mjs";
import { workerEnvironment } from "../../../workers/test/lib/manual-configs.mjs";
import { portOf } from "../../../workers/test/lib/routes.mjs";
import { WEBHOOK_SECRET } from "../presence/backend.mjs";
import { KEY, SECRET, ok, tokenFor } from "../push/push.mjs";
import { assertSurvives, chat, openClients, planSite, untilHeard } from "./guide-checks.mjs";

const read = (page) => readFileSync(path(`../docs/${page}`), "utf8");
const firstBlock = (page, language) => new RegExp(`^\`\`\`${language}\n(.*?)^\`\`\``, "ms").exec(read(page))[1];
const quotedJson = (page, start) => JSON.parse(new RegExp(`'(\\{"${start}".*)'`).exec(read(page))[1]);

const TOKENS = { "push.keys": KEY, "auth.namespaces": "*", "auth.secrets": SECRET };

/** Starts the nodes and a worker. Resolves to the function that replaces the worker. */
async function startWorker(site, language, code, env, launcher = []) {
  site.write("main.py", code);
  const commands = {
    js: (port) => [process.execPath, site.write(`app-${port}.js`, code.replace(/\b(8080|3000)\b/, port))],
    python: (port) => [PYTHON, ...launcher, "-m", "uvicorn", "main:app", "--port", port],
  };
  const start = async () =>
    site.nodeOf(await site.addWorker(commands[language], { env: { FLOTILLA_PROGRAM: "guide", ...env } }));
  await site.startNodes();
  await start();
  return () => start().then(() => site.workers[0].stop("SIGTERM"));
}

/** Starts nodes with the page's configuration, and its backend. `deploy` restarts the backend. */
async function startBackend(t, page, command, file, code) {
  const site = await planSite(t, {
    apps: "push",
    ...TOKENS,
    "push.keys": undefined,
    "webhook.secrets": WEBHOOK_SECRET,
  });
  const address = await site.reserve();
  const withPorts = (text) =>
    text.replace(/\b8000\b/g, portOf(address)).replace("127.0.0.1:7001", site.nodes[1].addresses.push);
  const config = site.write("flotilla.toml", withPorts(firstBlock(page, "toml")));
  for (const node of site.nodes) node.config = config;
  mkdirSync(join(site.directory, "node_modules"));
  symlinkSync(path("client/node_modules/vite"), join(site.directory, "node_modules/vite"));
  symlinkSync(
    path("../cluster-tests/js/node_modules/standardwebhooks"),
    join(site.directory, "node_modules/standardwebhooks"),
  );
  site.write(file, withPorts(code));
  const backend = site.run("backend", () => new Process(command, [file], { WEBHOOK_SECRET }, { cwd: site.directory }));
  const url = `http://${address}`;
  await site.untilListening(url);
  await site.startNodes();
  return { site, url, deploy: () => backend.restart("SIGTERM", 0).then(() => site.untilListening(url)) };
}

/** Runs the script of a guide's web page at the first node. Returns the page's elements, by their ids. */
function openPage(site, page, token) {
  const [, script] = /<script(?: type="module")?>(.*?)<\/script>/s.exec(firstBlock(page, "html"));
  const elements = {};
  const getElementById = (id) =>
    (elements[id] ??= { textContent: "", append: (text) => (elements[id].textContent += text) });
  const atNode = (open) => (_url, options) => {
    const client = open(site.nodes[0].url, options);
    site.hooks.after(() => client.close());
    return client;
  };
  const globals = {
    io: atNode(io),
    connect: atNode(connect),
    document: { getElementById },
    location: { hash: `#${token}` },
  };
  new Function(...Object.keys(globals), script.replace(/^ *import .*/gm, ""))(...Object.values(globals));
  return getElementById;
}

describe("with recovery and both clients, through a node's restart and a deployment", { concurrency: 4 }, () => {
  for (const [page, language] of Object.entries({
    "getting-started/nodejs.md": "js",
    "getting-started/python.md": "python",
  })) {
    test(`the chat of ${page} works`, async (t) => {
      const site = await planSite(t, { apps: "gateway" });
      const deploy = await startWorker(site, language, firstBlock(page, language), {}, ["-m", "flotilla_socketio"]);
      const { sockets } = openClients(site);
      await assertSurvives(site, sockets, { deploy, check: () => chat(site, sockets) });
    });

    test(`guides/streaming.md in ${language} completes each answer`, async (t) => {
      const site = await planSite(t, { apps: "gateway" });
      // These programs import the package themselves.
      const env = { NODE_OPTIONS: "", FLOTILLA_HANDOVER: "seamless", FLOTILLA_WORKER_DRAIN_TIMEOUT: 120_000 };
      const deploy = await startWorker(site, language, firstBlock("guides/streaming.md", language), env);
      const { sockets } = openClients(site);
      function prepare() {
        for (const socket of sockets) socket.emit("ask", "Tell me a story").heard.splice(0);
        return untilHeard(site, sockets, '"token",0,');
      }
      await assertSurvives(site, sockets, { deploy, prepare, check: () => untilHeard(site, sockets, '"answer"') });
    });
  }

  test("the application of a hand-written set-up welcomes each connection", async (t) => {
    const site = await planSite(t, TOKENS);
    site.useProductionConfig();
    const code = `require("socket.io")(3000).on("connection", (socket) => socket.emit("welcome", socket.session?.user));`;
    const deploy = await startWorker(site, "js", code, workerEnvironment());
    const { sockets } = openClients(site, () => tokenFor(site.nodes[1], { sub: "7" }));
    let count = 0;
    await assertSurvives(site, sockets, { deploy, check: () => untilHeard(site, sockets, '"welcome","7"', ++count) });
  });

  test("the pages of reference/http-api.md and guides/webhooks.md show emits, messages and members", async (t) => {
    const { site, deploy } = await startBackend(
      t,
      "guides/webhooks.md",
      PYTHON,
      "backend.py",
      read("examples/backend.py"),
    );
    const token = () => tokenFor(site.nodes[1], quotedJson("guides/webhooks.md", "sub"));
    const { sockets } = openClients(site, token);
    const orders = openPage(site, "reference/http-api.md", await token());
    const lobby = openPage(site, "guides/webhooks.md", await token());
    const shows = (element, text, times = 1) =>
      site.until(
        text,
        () => element.textContent.split(text).length === times + 1,
        () => element.textContent,
      );
    const to = { session: { user: "7" } };
    await site.until("all sessions", async () => (await ok(site.nodes[1], "sockets", { to })).total === 4);
    let count = 0;
    async function check() {
      count += 1;
      await ok(site.nodes[1], "emit", quotedJson("reference/http-api.md", "to"));
      await untilHeard(site, sockets, '"paid"', count);
      await shows(orders("log"), "is paid", count);
      await chat(site, sockets, (text) => [text, text]);
      lobby("text").value = "Ahoy";
      lobby("form").onsubmit(new Event("submit"));
      await shows(lobby("log"), "Ann: Ahoy", count);
      await shows(lobby("online"), "1 online: Ann");
    }
    await assertSurvives(site, sockets, { deploy, check });
  });

  test("the backend of guides/client-libraries.md serves its private room", async (t) => {
    const page = "guides/client-libraries.md";
    const { site, url, deploy } = await startBackend(t, page, process.execPath, "backend.mjs", firstBlock(page, "js"));
    const room = "chat:team";
    const token = async (_signal, request = { rooms: [room] }) =>
      (await fetch(`${url}/api/token?user=ann`, { method: "POST", body: JSON.stringify(request) })).json();
    const { official, client, sockets } = openClients(site, token, { privateRooms: true });
    const joined = client.join(room);
    await within("the join", official.emitWithAck("join", room));
    await site.until("the room", () => joined.status === "joined");
    await assertSurvives(site, sockets, { deploy, check: () => chat(site, sockets, (text) => [room, text, text]) });
  });
});
