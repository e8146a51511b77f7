// Presence in all packages, on real nodes and without tokens.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ask, connect, next } from "../lib/clients.mjs";
import { startCluster, until } from "../lib/cluster.mjs";
import { SERVERS, reports, startApp } from "../lib/presence.mjs";

const SETTINGS = {
  "presence.rooms": "user:*,doc:*",
  "presence.keys": "name",
  "presence.notify": "application",
  "webhook.timeout": "2m",
};
const TIME = /^\d{4}-\d\d-\d\dT[\d:.]+Z$/;

/** The events that a backend applies if it stores one number. A batch can come again, also to another worker. */
function applied(...workers) {
  const events = [];
  for (const event of workers.flatMap((worker) => reports(worker, "heard")))
    if (event.seq > (events.at(-1)?.seq ?? 0)) events.push(event);
  return events;
}

const brief = ({ type, room, user }) => `${type} ${room} ${user}`;

async function withOneNode(t, server) {
  // No grace period ends in this test, so each `left` is one that counts at once.
  const cluster = await startCluster(t, 1, { ...SETTINGS, "presence.grace": "1h" });
  const workers = [await startApp(cluster, server)];
  const [{ url }] = cluster.nodes;
  const login = (user, namespace = "") => connect(t, url + namespace, { auth: { user } });
  const heard = (line) =>
    until(
      line,
      () => applied(...workers).find((event) => brief(event) === line),
      () => workers.map(({ output }) => output.split("\n")),
    );
  let [marks, known] = [0, 0];
  /** Resolves to the events since the last call. Events are in order, so a new user's `joined` follows all of them. */
  async function news() {
    const mark = `zz${++marks}`;
    await login(mark);
    const { seq } = await heard(`joined user:${mark} ${mark}`);
    const events = applied(...workers).filter((event) => event.seq > known && event.seq < seq);
    known = seq;
    return events.map(brief);
  }
  const guest = await login();
  const members = (target) => ask(guest, "members", target);
  let ann = await login("ann");

  await t.test("a session with a user and a join make a member, after a reset", async () => {
    const joined = await heard("joined user:ann ann");
    const [reset] = applied(...workers);
    assert.deepEqual({ ...reset, seq: 0, at: 0 }, { seq: 0, type: "reset", namespace: "", room: "", user: "", at: 0 });
    assert.equal(joined.namespace, "/");
    assert.match(joined.at, TIME);
    const [{ since, ...member }, ...others] = await members({ to: "user:ann" });
    assert.deepEqual([member, others], [{ room: "user:ann", user: "ann", info: { name: "ANN" } }, []]);
    assert.match(since, TIME);
  });

  await t.test("members takes several rooms and a namespace, and nothing else", async () => {
    await Promise.all([login("bob"), login("eve", "/other")]);
    await heard("joined user:eve eve");
    await news();
    const to = ["user:eve", "user:bob", "user:ann"];
    const users = async (target) => (await members(target)).map(({ user }) => user);
    assert.deepEqual(await users({ to }), ["ann", "bob"]);
    assert.deepEqual(await users({ to, namespace: "/other" }), ["eve"]);
    assert.deepEqual(await users({ to: [] }), []);
    for (const target of [{}, { to: "lobby" }, { to, skip: "doc:7" }, { to, session: { name: "ANN" } }])
      assert.equal(await members(target), "BadTarget", JSON.stringify(target));
  });

  await t.test("members reflects a join and a leave that were confirmed", async () => {
    const users = async () => (await members({ to: "doc:opened" })).map(({ user }) => user);
    await ask(ann, "join", "doc:opened");
    assert.deepEqual(await users(), ["ann"]);
    await ask(ann, "leave", "doc:opened");
    assert.deepEqual(await users(), []);
    await news();
  });

  await t.test("a watcher gets the list and its changes, and a leave counts at once", async () => {
    await ask(ann, "join", "doc:7");
    await heard("joined doc:7 ann");
    const [list] = await Promise.all([next(guest, "presence"), ask(guest, "join", "presence:doc:7")]);
    assert.deepEqual([list.room, list.members.map(({ user }) => user)], ["doc:7", ["ann"]]);
    const changes = [];
    guest.on("presence", (change) => changes.push(change));
    await ask(ann, "leave", "doc:7");
    await until("a change", () => changes.some(({ left }) => left?.includes("ann")));
    assert.deepEqual(await news(), ["joined doc:7 ann", "left doc:7 ann"]);
  });

  await t.test("a reload and a disconnect by the server get the grace period", async () => {
    ann.io.engine.close();
    await until("the end of a connection", () => !ann.connected);
    assert.deepEqual(await news(), []);
    ann = await login("ann");
    await Promise.all([next(ann, "disconnect"), ann.emit("kick")]);
    assert.deepEqual(await news(), []);
    ann = await login("ann");
  });

  await t.test("a handover causes no event, and the next worker hears the later ones", async () => {
    await ask(ann, "join", "doc:8");
    await ask(guest, "join", "listeners");
    assert.deepEqual(await news(), ["joined doc:8 ann"]);
    const before = await members({ to: ["user:ann", "doc:8"] });
    workers.push(await startApp(cluster, server));
    assert.equal(await workers[0].stop("SIGTERM"), 0);
    assert.equal(await ask(ann, "pid"), workers[1].pid);
    const emitted = [];
    guest.on("heard", (events) => emitted.push(...events));
    assert.deepEqual(await news(), []);
    assert.deepEqual(await members({ to: ["user:ann", "doc:8"] }), before);
    await until("the emit of the handler", () => emitted.some(({ user }) => user === `zz${marks}`));
  });
}

async function withKill(t, server, killsLeader) {
  const cluster = await startCluster(t, 3, { ...SETTINGS, "presence.grace": "1s", "cluster.lease": "6s" });
  const dying = await until("a leader", async () => {
    const leads = await Promise.all(cluster.nodes.map((node) => node.metric("flotilla_raft_is_leader")));
    return cluster.nodes[leads.indexOf(Number(killsLeader))];
  });
  const staying = cluster.nodes.find((node) => node !== dying);
  const lost = await startApp(cluster, server, [dying]);
  const survivor = await startApp(cluster, server, [staying]);
  const users = Array.from({ length: 20 }, (_, index) => `u${index + 10}`);
  await Promise.all(users.map((user) => connect(t, dying.url, { auth: { user } })));
  const stayer = await connect(t, staying.url, { auth: { user: "stayer" } });
  const online = async () =>
    (await ask(stayer, "members", { to: ["stayer", ...users].map((user) => `user:${user}`) })).map(({ user }) => user);
  await until("all members", async () => (await online()).length === users.length + 1);

  await Promise.all([dying.stop("SIGKILL"), lost.stop("SIGKILL")]);
  const gone = () => applied(survivor).filter(({ type }) => type === "left");
  await survivor.until("all users to leave", () => gone().length >= users.length);
  await connect(t, staying.url, { auth: { user: "mark" } });
  await survivor.until("a later event", () => applied(survivor).some(({ user }) => user === "mark"));
  assert.deepEqual(
    gone()
      .map(({ user }) => user)
      .sort(),
    users,
  );
  assert.deepEqual(await online(), ["stayer"]);
}

// These tests mostly wait: for the leader's next comparison, and for a lease. But many Python
// processes that start at once are too slow on a busy machine.
describe("presence", { concurrency: 2 }, () => {
  test("Node.js: the leader is killed with its worker, and another worker hears each user leave once", (t) =>
    withKill(t, "Node.js", true));
  test("asyncio: a follower is killed with its worker, and another worker hears each user leave once", (t) =>
    withKill(t, "asyncio", false));
  for (const server of SERVERS) test(`${server}: members and events`, (t) => withOneNode(t, server));
});
