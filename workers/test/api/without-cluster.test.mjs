// Without a cluster, members() and emitters work against the process's own server while it listens.

import assert from "node:assert/strict";
import { once } from "node:events";
import { mkdirSync, mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { createServer } from "node:http";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { after, test } from "node:test";
import { Server } from "@flotilla/socket.io";
import { Emitter } from "@flotilla/socket.io/emitter";
import { connect, next } from "../lib/clients.mjs";

for (const name of ["FLOTILLA_URL", "FLOTILLA_PUSH_URL", "NODE_ENV"]) delete process.env[name];

const project = mkdtempSync(join(tmpdir(), "flotilla-project-"));
mkdirSync(join(project, "flotilla"));
writeFileSync(
  join(project, "flotilla/settings.toml"),
  '[push]\nkeys = ["secret"]\n\n[presence]\nrooms = ["7"]\nkeys = [\n  "name", # "secret"\n]\n',
);
process.chdir(project);
after(() => rmSync(project, { recursive: true }));

/** Like an application, this file creates its emitter before any server listens. */
const emitter = new Emitter();

async function start(t, options) {
  const http = createServer();
  const io = new Server(http, options);
  io.on("connection", (socket) => {
    socket.setSession(socket.handshake.auth);
    socket.join(7);
  });
  await once(http.listen(0, "127.0.0.1"), "listening");
  t.after(() => io.close());
  return { io, url: `http://127.0.0.1:${http.address().port}` };
}

test("members are users, and show only the keys of presence.keys", async (t) => {
  const { io, url } = await start(t);
  for (const auth of [{ user: "bea" }, { user: 1, name: "Ann", secret: 1 }, { user: 1, name: "Ann" }, {}])
    await connect(t, url, { auth });
  for (const members of [await io.in("7").members(), await emitter.in("7").members()]) {
    assert.deepEqual(
      members.map(({ since, ...member }) => (assert.ok(Date.parse(since)), member)),
      [
        { room: "7", user: "1", info: { name: "Ann" } },
        { room: "7", user: "bea", info: {} },
      ],
    );
  }
});

test("an emitter selects, counts, changes rooms, and honours an idempotency key", async (t) => {
  const { url } = await start(t);
  const [ann, bea] = await Promise.all(["ann", "bea"].map((user) => connect(t, url, { auth: { user } })));
  const seen = [];
  ann.on("news", (value) => seen.push(value));
  const toAnn = emitter.session({ user: "ann" });
  assert.equal(await toAnn.idempotencyKey("a").emitWithCount("news", Buffer.from("bytes")), 1);
  assert.equal(await toAnn.idempotencyKey("a").emitWithCount("news", Buffer.from("bytes")), null);
  assert.throws(() => toAnn.idempotencyKey("a").emit("news", "other"), { code: "KeyReused" });
  assert.equal(await emitter.to([]).emitWithCount("news", "nobody"), 0);
  assert.equal(await emitter.of("/other").emitWithCount("news", "nobody"), 0);
  await emitter.to(bea.id).socketsJoin("night");
  assert.equal(await emitter.to(7).except("night").emitWithCount("news", "day"), 1);
  await Promise.all([next(ann, "disconnect"), toAnn.disconnectSockets()]);
  assert.deepEqual([seen, bea.connected], [[Buffer.from("bytes"), "day"], true]);
});

test("calls fail before the server listens, after it has closed, and if it has opted out", async (t) => {
  const idle = new Server(createServer());
  const { io: closed } = await start(t);
  await closed.close();
  const { io: other } = await start(t, { flotilla: false });
  assert.throws(() => emitter.emit("news"), /no server .* listens.*Set FLOTILLA_PUSH_URL/);
  for (const io of [idle, closed, other]) await assert.rejects(io.in("7").members(), { code: "NoCluster" });
});

test("with FLOTILLA_URL or in production, an emitter needs its own URL", async (t) => {
  await start(t);
  for (const [name, value] of Object.entries({ FLOTILLA_URL: "ws://127.0.0.1:1", NODE_ENV: "production" })) {
    process.env[name] = value;
    assert.throws(() => new Emitter(), /Set FLOTILLA_PUSH_URL/);
    assert.throws(() => emitter.emit("news"), /Set FLOTILLA_PUSH_URL/);
    delete process.env[name];
  }
});
