// Runs three nodes, the backend and Vite until Ctrl-C, and restarts a process that is killed.
// FLOTILLA_BIN is the node's program, PORT the page's port, and RESTART the seconds until a restart, or 0 for none.

import { spawn } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { connect, createServer } from "node:net";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { setTimeout as delay } from "node:timers/promises";
import { fileURLToPath } from "node:url";
import { createServer as createVite } from "vite";

const { FLOTILLA_BIN = "flotilla", PORT = "3001", RESTART = "8", ...variables } = process.env;
const inherited = Object.fromEntries(Object.entries(variables).filter(([name]) => !name.startsWith("FLOTILLA_")));
const here = (/** @type {string} */ name) => fileURLToPath(new URL(name, import.meta.url));
const directory = mkdtempSync(join(tmpdir(), "flotilla-example-"));
const stopping = new AbortController();
for (const signal of ["SIGINT", "SIGTERM", "SIGHUP"]) process.on(signal, () => stopping.abort());

const holder = createServer((socket) => socket.on("error", () => {})).listen(0, "127.0.0.1");
await once(holder, "listening");

/** An outgoing connection holds the port through restarts: a server can listen on it, but nobody else is given it. */
async function reservePort() {
  const { port } = /** @type {import("node:net").AddressInfo} */ (holder.address());
  const socket = connect({ host: "127.0.0.1", port, localAddress: "127.0.0.1" });
  await once(socket, "connect");
  return Number(socket.localPort);
}

const reserveAddress = async () => `127.0.0.1:${await reservePort()}`;

/**
 * Runs a program until the example stops. Rejects if the program fails by itself.
 * @param {string} name
 * @param {string[]} command
 * @param {Record<string, string>} env
 */
async function supervise(name, [program, ...args], env) {
  const log = join(directory, `${name}.log`);
  const output = openSync(log, "a");
  while (!stopping.signal.aborted) {
    const child = spawn(program, args, { env: { ...inherited, ...env }, stdio: ["ignore", output, output] });
    const kill = () => child.kill("SIGKILL");
    stopping.signal.addEventListener("abort", kill);
    console.log(`${name} runs. Try: kill -9 ${child.pid}`);
    const [code] = await once(child, "exit");
    stopping.signal.removeEventListener("abort", kill);
    if (stopping.signal.aborted) return;
    if (code) throw new Error(`${name} has failed:\n${readFileSync(log, "utf8").slice(-3000)}`);
    console.log(`${name} has stopped.`);
    if (Number(RESTART) === 0) await once(stopping.signal, "abort");
    await delay(Number(RESTART) * 1000, undefined, { signal: stopping.signal }).catch(() => {});
  }
}

/** @param {string} url */
async function untilReady(url) {
  while (!stopping.signal.aborted) {
    const response = await fetch(url, { signal: stopping.signal }).catch(() => undefined);
    await response?.body?.cancel();
    if (response && response.status < 500) return;
    await delay(100);
  }
}

const backendPort = await reservePort();
const backend = `http://127.0.0.1:${backendPort}`;
const nodes = await Promise.all(
  ["n1", "n2", "n3"].map(async (name) => ({
    name,
    clients: await reserveAddress(),
    peers: await reserveAddress(),
    push: await reserveAddress(),
    admin: await reserveAddress(),
  })),
);
const secrets = {
  TOKEN_SECRET: randomBytes(32).toString("hex"),
  PUSH_KEY: randomBytes(32).toString("hex"),
  WEBHOOK_SECRET: `whsec_${randomBytes(32).toString("base64")}`,
};

/** @param {(typeof nodes)[number]} node */
function runNode(node) {
  console.log(`${node.name} has the clients at ${node.clients}, and its status at http://${node.admin}/status`);
  return supervise(node.name, [FLOTILLA_BIN, "--config", here("flotilla.toml")], {
    FLOTILLA_NODE__NAME: node.name,
    FLOTILLA_DATA_DIR: join(directory, node.name),
    FLOTILLA_LISTEN__ADDRESS: node.clients,
    FLOTILLA_CLUSTER__ADDRESS: node.peers,
    FLOTILLA_CLUSTER__SEEDS: JSON.stringify(nodes.map(({ peers }) => peers)),
    FLOTILLA_ADMIN__ADDRESS: node.admin,
    FLOTILLA_PUSH__ADDRESS: node.push,
    FLOTILLA_PUSH__KEYS: JSON.stringify([secrets.PUSH_KEY]),
    FLOTILLA_AUTH__SECRETS: JSON.stringify([secrets.TOKEN_SECRET]),
    FLOTILLA_WEBHOOK__URL: `${backend}/webhook`,
    FLOTILLA_WEBHOOK__SECRETS: JSON.stringify([secrets.WEBHOOK_SECRET]),
  });
}

function runBackend() {
  return supervise("backend", ["python3", here("backend.py")], {
    ...secrets,
    PORT: String(backendPort),
    DATABASE: join(directory, "chat.db"),
    PUSH_URLS: nodes.map((node) => `http://${node.push}`).join(),
  });
}

async function runPage() {
  process.env.VITE_NODES = nodes.map((node) => `http://${node.clients}`).join();
  const port = Number(PORT) || (await reservePort());
  const vite = await createVite({
    configFile: false,
    root: here("page"),
    cacheDir: join(directory, "vite"),
    logLevel: "warn",
    server: { host: "127.0.0.1", port, strictPort: true, proxy: { "/api/": backend } },
    // Vite would reload the page after it has found a dependency late.
    optimizeDeps: {
      noDiscovery: true,
      include: ["react", "react/jsx-dev-runtime", "react-dom/client", "socket.io-client"],
    },
  });
  await vite.listen();
  await Promise.all([backend, ...nodes.map((node) => `http://${node.admin}/readyz`)].map(untilReady));
  if (stopping.signal.aborted) return;
  console.log(`Logs and chat.db are in ${directory}`);
  console.log(`Open http://127.0.0.1:${port}/ in several tabs. Ctrl-C stops everything.`);
}

/** @param {Error} error */
function fail(error) {
  console.error(error.message);
  process.exitCode = 1;
  stopping.abort();
}

await Promise.all([...nodes.map(runNode), runBackend(), runPage()].map((running) => running.catch(fail)));
rmSync(directory, { recursive: true, force: true, maxRetries: 3 });
process.exit();
