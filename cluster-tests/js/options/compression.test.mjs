// `engine.websocket_compression` with `ws`, Chromium and Python's client.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { randomBytes } from "node:crypto";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, test } from "node:test";
import { fileURLToPath } from "node:url";
import { promisify } from "node:util";
import { constants, deflateRawSync } from "node:zlib";
import io2 from "socket.io-client-2";
import { Cluster } from "../../../workers/test/lib/cluster.mjs";
import { connect } from "../lib/client.mjs";
import { launch } from "../../../workers/test/lib/pages.mjs";
import { Socket } from "../lib/raw.mjs";
import { until, within } from "../lib/until.mjs";
import { packageFolder } from "../lib/versions.mjs";

const PYTHON = fileURLToPath(new URL("../../py/.venv/bin/python", import.meta.url));
const LONG = "so it goes, é🚢 ".repeat(5000);
const MAX_PAYLOAD = 1_000_000;

const cluster = new Cluster();
let node;
before(async () => {
  await cluster.start(1, { apps: "relay", "engine.websocket_compression": true, "engine.allow_eio3": true });
  [node] = cluster.nodes;
});
after(() => cluster.stop());

/** Runs `talk`, and returns the directions in which much less than `LONG` was on the wire. */
async function compressedDuring(talk) {
  const directions = ["received", "sent"];
  const bytes = () => Promise.all(directions.map((name) => node.metric(`flotilla_${name}_bytes_total`)));
  const earlier = await bytes();
  await talk();
  const later = await bytes();
  return directions.filter((_, index) => later[index] - earlier[index] < LONG.length / 4);
}

async function openRaw(t, perMessageDeflate = true) {
  const socket = await Socket.open(t, node, { perMessageDeflate });
  socket.ws.send("40");
  await socket.take(1);
  return socket;
}

for (const transports of [["websocket"], ["polling", "websocket"]]) {
  test(`the official client gets and sends compressed text and bytes by ${transports.join(" and ")}`, async (t) => {
    const client = await connect(t, node, { transports });
    await client.until("a WebSocket", () => client.transport === "websocket");
    const data = [LONG, Buffer.from(LONG), randomBytes(2000), "short"];
    const echo = async () => assert.deepEqual(await client.ask("echo", ...data), data);
    assert.deepEqual(await compressedDuring(echo), ["received", "sent"]);
  });
}

test("a client of Socket.IO 2 gets compressed bytes", async (t) => {
  const client = io2(node.url, { transports: ["websocket"], forceNew: true });
  t.after(() => client.close());
  const echo = async () => {
    const echoed = new Promise((resolve) => client.emit("echo", Buffer.from(LONG), resolve));
    assert.deepEqual(await within("the ack", echoed), Buffer.from(LONG));
  };
  assert.ok((await compressedDuring(echo)).includes("sent"));
});

test("one broadcast reaches clients with every window, and one without compression", async (t) => {
  // Blocks that repeat at many distances. With small chunks of output, zlib refuses a distance beyond its window.
  const text = [100, 125, 128, 250, 500, 1000, 4000, 12_000]
    .map((n) => randomBytes(n).toString("hex").repeat(2))
    .join();
  const offer = (bits) => ({
    serverMaxWindowBits: bits,
    clientMaxWindowBits: 9,
    zlibInflateOptions: { chunkSize: 64 },
  });
  const offers = [...[15, 14, 13, 12, 11, 10, 9, 8].map(offer), false];
  const sockets = await Promise.all(offers.map((offer) => openRaw(t, offer)));
  sockets[0].ws.send(`42["bcast","${text}"]`);
  for (const [index, socket] of sockets.entries()) {
    assert.deepEqual(await socket.take(1), [`42["msg","${text}"]`]);
    assert.equal(socket.ws._socket.bytesRead < text.length, offers[index] !== false);
  }
});

test("a compressed message may come in fragments", async (t) => {
  const socket = await openRaw(t);
  for (const part of [`421["echo","${LONG}`, LONG]) {
    socket.ws.send(part, { fin: false });
    socket.ws.ping();
  }
  socket.ws.send('"]');
  assert.deepEqual(await socket.take(1), [`431["${LONG}${LONG}"]`]);
  assert.ok(socket.ws._socket.bytesWritten < LONG.length / 4);
});

test("the limit of a message holds for its inflated length", async (t) => {
  const socket = await openRaw(t);
  const message = (bytes) => `421["echo","${"x".repeat(bytes - 14)}"]`;
  socket.ws.send(message(MAX_PAYLOAD));
  assert.match((await socket.take(1))[0], /^431/);
  socket.ws.send(message(MAX_PAYLOAD + 1));
  assert.equal((await until("the close", () => socket.closed)).code, 1009);
});

/** Sends a compressed text message of less than 126 bytes, with a mask of zeros. */
const sendDeflated = (socket, content) => socket.ws._socket.write(Buffer.concat([Buffer.from([0xc1, 0x80 | content.length, 0, 0, 0, 0]), content]));
const flushed = (text, earlier) => deflateRawSync(text, { finishFlush: constants.Z_SYNC_FLUSH, dictionary: Buffer.from(earlier) }).subarray(0, -4);

test("a client that refers to its earlier messages, as Safari 15 does, is understood", async (t) => {
  const socket = await openRaw(t);
  let earlier = "";
  for (let id = 0; id < 40; id++) {
    const text = `42${id}["echo","note ${id}"]`;
    sendDeflated(socket, flushed(text, earlier));
    earlier += text;
    assert.deepEqual(await socket.take(1), [`43${id}["note ${id}"]`]);
  }
});

test("a message may go on after a last block", async (t) => {
  const socket = await openRaw(t);
  const start = '421["echo","so it goes, ';
  sendDeflated(socket, Buffer.concat([deflateRawSync(start), flushed('so it goes"]', start)]));
  assert.deepEqual(await socket.take(1), ['431["so it goes, so it goes"]']);
});

test("a message that would inflate to 500 MiB is refused without that memory", async (t) => {
  const socket = await openRaw(t);
  const mebibyte = deflateRawSync(Buffer.alloc(2 ** 20), { finishFlush: constants.Z_SYNC_FLUSH });
  const content = Buffer.concat(Array(500).fill(mebibyte)).subarray(0, -4);
  const header = Buffer.from([0xc2, 0xff, ...Array(12).fill(0)]);
  header.writeUInt32BE(content.length, 6);
  const closed = once(socket.ws, "close");
  socket.ws._socket.write(Buffer.concat([header, content]));
  assert.equal((await within("the close", closed))[0], 1009);
  const [, peakKiB] = /VmHWM:\s+(\d+)/.exec(readFileSync(`/proc/${node.pid}/status`, "utf8"));
  assert.ok(peakKiB < 400 * 1024, peakKiB);
});

test("Chromium gets and sends compressed messages", async (t) => {
  const browser = await launch();
  t.after(() => browser.close());
  const page = await browser.newPage();
  await page.goto(`http://${node.addresses.admin}/status`);
  await page.addScriptTag({ path: join(packageFolder("socket.io-client"), "dist/socket.io.js") });
  async function inPage([url, text]) {
    const socket = window.io(url, { transports: ["websocket"] });
    const both = { text, bytes: new TextEncoder().encode(text) };
    const echoed = [await socket.emitWithAck("echo", both), await socket.emitWithAck("echo", both)];
    return echoed.flatMap(({ text, bytes }) => [text, new TextDecoder().decode(bytes)]);
  }
  const echo = async () =>
    assert.deepEqual(await within("the acks", page.evaluate(inPage, [node.url, LONG])), Array(4).fill(LONG));
  assert.deepEqual(await compressedDuring(echo), ["received", "sent"]);
});

test("Python's AsyncClient gets and sends compressed messages if it is told to offer them", async () => {
  const program = `
import asyncio, socketio, sys
async def main(url, text):
    client = socketio.AsyncClient(websocket_extra_options={"compress": 15})
    await client.connect(url, transports=["websocket"], wait_timeout=40)
    for data in (text, text.encode()):
        assert await client.call("echo", data) == data
    await client.disconnect()
asyncio.run(main(*sys.argv[1:]))`;
  const echo = () => promisify(execFile)(PYTHON, ["-c", program, node.url, LONG]);
  assert.deepEqual(await compressedDuring(echo), ["received", "sent"]);
});
