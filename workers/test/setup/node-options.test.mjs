// A Node.js worker does not start unless the nodes have its path, its parser and its recovery.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Server } from "@flotilla/socket.io";
import * as parser from "socket.io-parser";
import { Process, path, until, within } from "../lib/cluster.mjs";
import { scriptedNode } from "../lib/scripted.mjs";
import { nextWarning } from "../lib/servers.mjs";

const LIVE = { path: "/live", addTrailingSlash: false, maxHttpBufferSize: 1e7 };
const BLOCK = '[engine]\npath = "/live"\nadd_trailing_slash = false';
const RECOVERY = { max_age: 120_000, skip_middlewares: false };

/** Starts a server, and sends it the frame `settings`. `output()` has all that the worker has printed or warned. */
async function offer(t, options, frame, prepare = () => {}) {
  const node = await scriptedNode(t);
  const lines = [];
  t.mock.method(process.stderr, "write", (text) => lines.push(text));
  t.mock.method(process, "emitWarning", (text) => lines.push(`FlotillaWarning: ${text}\n`));
  const io = new Server({ ...options, flotilla: { url: node.workersUrl, drainTimeout: 0 } });
  t.after(() => io.close());
  prepare(io);
  const started = io.start();
  started.catch(() => {});
  return { node, started, link: await node.offerSettings(frame), output: () => lines.join("") };
}

/** Resolves to the output of a worker that accepts the settings. */
async function accepted(...args) {
  const { link, started, output } = await offer(...args);
  assert.deepEqual(await link.take("options"), ["options", ""]);
  link.welcome();
  await started;
  return output();
}

for (const [option, value, line] of [
  ["addTrailingSlash", false, "add_trailing_slash = false"],
  ["connectionStateRecovery", { skipMiddlewares: true }, "[recovery]"],
  ["path", "/live/", 'path = "/live"'],
]) {
  test(`a worker does not start without the setting for ${option}`, async (t) => {
    const { link, started } = await offer(t, { [option]: value });
    await assert.rejects(started, ({ message }) => message.includes(`: ${option}.`) && message.endsWith(`\n${line}\n`));
    assert.deepEqual(link.frames, []);
  });
}

test("the process exits with the whole block, although it listens for unhandled rejections", async (t) => {
  const node = await scriptedNode(t);
  const code = `process.on("unhandledRejection", () => {}); require("@flotilla/socket.io")(0, ${JSON.stringify(LIVE)})`;
  const app = new Process(process.execPath, ["-e", code], { FLOTILLA_URL: node.workersUrl }, { cwd: path("") });
  t.after(() => app.stop("SIGKILL"));
  await node.offerSettings();
  assert.equal(await within("the end", app.ended), 1);
  assert.ok(app.output.includes(`\n\n${BLOCK}\n`), app.output);
});

test("a dynamic namespace needs the recovery of all namespaces", async (t) => {
  const key = 'namespaces."/".recovery';
  const frame = { settings: { [key]: RECOVERY, recovery_exceptions: ["/"] }, written: [key] };
  const { started } = await offer(t, { connectionStateRecovery: {} }, frame, (io) => io.of(/^\/team-\d+$/));
  await assert.rejects(started, /\n\[recovery\]\n/);
});

test("a written path and written values of recovery win, with one line that is no warning", async (t) => {
  const written = ["engine.path", "engine.max_payload_bytes", "recovery"];
  const connectionStateRecovery = { maxDisconnectionDuration: 5000, skipMiddlewares: true };
  const options = { path: "/live", maxHttpBufferSize: 1e7, connectionStateRecovery };
  const output = await accepted(t, options, { written, settings: { recovery: RECOVERY } });
  assert.match(output, /^Flotilla: .*replace these options.*: path, connectionStateRecovery, skipMiddlewares$/m);
  assert.doesNotMatch(output, /Warning/);
});

for (const trial of [false, true]) {
  for (const [option, value, key, setting] of [
    ["parser", parser, "socketio.parser", "msgpack"],
    ["connectionStateRecovery", {}, "recovery", false],
  ]) {
    test(`a written setting that contradicts ${option} stops the worker, in a trial: ${trial}`, async (t) => {
      const { started } = await offer(t, { [option]: value }, { trial, written: [key], settings: { [key]: setting } });
      await assert.rejects(started, ({ message }) => message.includes(`: ${option}.`));
    });
  }
}

test("the options that a handshake carries need no setting, and cause no output", async (t) => {
  const options = {
    allowEIO3: true,
    allowUpgrades: false,
    cleanupEmptyChildNamespaces: true,
    connectTimeout: 1000,
    cookie: { expires: new Date() },
    cors: { origin() {} },
    maxHttpBufferSize: 1e7,
    pingInterval: 1000,
    serveClient: false,
    transports: ["websocket"],
  };
  const output = await accepted(t, options, { written: ["engine.max_payload_bytes"] });
  assert.doesNotMatch(output, /Warning|settings/);
});

test("a worker that a node has welcomed only warns of differences, and asks no later node", async (t) => {
  const node = await scriptedNode(t);
  const io = new Server({ ...LIVE, flotilla: { url: node.workersUrl, drainTimeout: 0 } });
  t.after(() => io.close());
  const [first] = await Promise.all([node.link(), io.start(), nextWarning(t, /add_trailing_slash/)]);
  first.ws.terminate();
  const second = await node.link();
  assert.deepEqual([first.hello.checks_settings, second.hello.checks_settings], [true, undefined]);
});

test("in a trial, the worker sends the same block before and after the nodes restart, without a warning", async (t) => {
  const options = { ...LIVE, pingInterval: 1000, pingTimeout: 60_000 };
  const frame = { trial: true };
  const expected = ["options", BLOCK];
  const { node, link, started, output } = await offer(t, options, frame);
  assert.deepEqual(await link.take("options"), expected);
  link.ws.close(1013);

  const settings = { "engine.add_trailing_slash": false };
  const next = await node.offerSettings({ ...frame, path: "/live", settings });
  assert.deepEqual(await next.take("options"), expected);
  next.welcome();
  await started;
  await until("the count of handled frames", () => next.frames.length > 0);
  assert.deepEqual(next.frames, [["done", 1]]);
  assert.doesNotMatch(output(), /Warning/);
});
