// What `flotilla watch --all` shows of an unchanged application, and what it leaves out.

import assert from "node:assert/strict";
import { test } from "node:test";
import { startWatch } from "../lib/advice.mjs";
import { ask, connect, next, open } from "../lib/clients.mjs";
import { startCluster } from "../lib/cluster.mjs";
import { serve } from "../lib/servers.mjs";

/** @import { Process } from "../lib/cluster.mjs" */

/** @type {(watch: Process) => Record<string, any>[]} */
const linesOf = ({ output }) => JSON.parse(`[${output.split("\n").slice(0, -1).join()}]`);

/** @type {(watch: Process, kind: string) => Promise<Record<string, any>>} */
const lineOf = (watch, kind) => watch.until(kind, () => linesOf(watch).find((line) => line.kind === kind));

/** @type {(watch: Process) => string[]} */
const kindsOf = (watch) => linesOf(watch).map(({ kind }) => kind);

test("watch --all", async (t) => {
  const cluster = await startCluster(t, 1);
  const [node] = cluster.nodes;
  const io = await serve(t, cluster);
  io.use((socket, proceed) => proceed(socket.handshake.auth.error && new Error(socket.handshake.auth.error)));
  io.on("connection", (socket) => {
    for (const name of ["save", "load", "login"]) socket.on(name, (value, ack) => ack(value));
  });
  const client = await connect(t, node.url);

  await t.test("shows one event with its acks, and --event alone still shows only emits", async (t) => {
    const all = await startWatch(t, node, "--all", "--event", "save", "--payloads", "--json");
    const alone = await startWatch(t, node, "--event", "save", "--json");
    await ask(await connect(t, node.url), "load", "other");
    await ask(client, "save", "text");
    io.emit("save");
    await Promise.all([lineOf(all, "emit"), lineOf(alone, "emit")]);
    assert.deepEqual(kindsOf(all), ["watching", "event", "ack", "emit"]);
    assert.deepEqual(kindsOf(alone), ["watching", "emit"]);
    const { socket, namespace, event, args } = await lineOf(all, "ack");
    assert.deepEqual([socket, namespace, event, args], [client.id, "/", "save", ["text"]]);
  });

  await t.test("shows logins with the event connect, and hides secrets", async (t) => {
    const logins = await startWatch(t, node, "--all", "--event", "connect", "--json");
    const all = await startWatch(t, node, "--all", "--payloads", "--json");
    await ask(client, "login", "hunter2");
    const other = await connect(t, node.url);
    await ask(other, "save", { password: "hunter2" });
    const error = "Authentication has failed, because the server cannot connect to postgres://app:hunter2@db";
    await next(open(t, node.url, { auth: { error } }), "connect_error");
    assert.equal((await lineOf(logins, "refused")).why, error.replace("hunter2", "(hidden)"));
    assert.deepEqual(kindsOf(logins), ["watching", "connect", "refused"]);
    other.close();
    await Promise.all([lineOf(all, "refused"), lineOf(all, "disconnect")]);
    assert.equal(kindsOf(all).filter((kind) => kind === "ack").length, 2);
    assert.doesNotMatch(all.output, /hunter2/);
  });

  await t.test("says how many lines of a flood it has skipped, and still shows a refusal", async (t) => {
    const post = async (filter) => {
      const body = JSON.stringify({ id: 1, filter: { ...filter, all: true, payloads: false }, cursors: [] });
      return fetch(`http://${node.addresses.admin}/watch`, { method: "POST", body });
    };
    assert.equal((await post({ subject: { user: "7" } })).ok, false);
    await post({});
    await Promise.all(Array.from({ length: 600 }, () => ask(client, "save", 1)));
    await next(open(t, node.url, { auth: { error: "no" } }), "connect_error");
    const [report] = await (await post({})).json();
    const lines = report.lines.Ok.lines.map((line) => JSON.parse(line));
    assert.equal(lines.filter(({ kind }) => kind === "event" || kind === "ack").length, 1000);
    assert.equal(lines.at(-2).kind, "refused");
    assert.equal(lines.at(-1).kind, "skipped");
  });
});
