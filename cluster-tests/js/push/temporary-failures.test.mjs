// What a client gets when its event meets the rate limit, a lost quorum or a failing backend.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { untilConnected } from "../../../workers/test/lib/connect.mjs";
import { pause } from "../../../workers/test/lib/pause.mjs";
import { again, until, within } from "../lib/until.mjs";
import { Backend, WEBHOOK_SECRET, range, tokenOf } from "../presence/site.mjs";
import { RETRY_OPTIONS } from "./plain-page.mjs";
import { call, note, ok, open, start } from "./push.mjs";

const PUBLISH = { "publish.events": "typing", "publish.rooms": "doc:*" };
const MAY_JOIN = { may_join: ["doc:*"] };

const connect = (t, node, sub, { auth, claims, ...options } = {}) =>
  untilConnected(open(t, node.url, { token: tokenOf(sub, { ...MAY_JOIN, ...claims }), ...auth }, options));
const ask = (client, ...event) => within(`the ack of ${event[0]}`, client.emitWithAck(...event));
const summary = ({ error }) => [error.code, error.retry, typeof error.message];
const outcomes = (node, outcome) => node.metric(`flotilla_temporary_failures_total{outcome="${outcome}"}`);

/** Emits `count` events at once, and returns the list that collects their acks. */
function burst(client, count) {
  const acks = [];
  for (const number of range(count)) client.emit("say", number, (ack) => acks.push(ack));
  return acks;
}

describe("on one node with a rate limit", () => {
  const ends = [];
  const stored = [];
  const storedOf = (user) => stored.filter((it) => it.user === user).map((it) => it.value);
  let node;

  before(async () => {
    const hooks = { after: (end) => ends.push(end) };
    const backend = await new Backend().start(hooks);
    backend.onEvent = ({ session, event, args: [value] }, response) => {
      stored.push({ user: session.user, value });
      if (event === "fail") return response.writeHead(value).end("a secret of the backend");
      response.end(JSON.stringify({ ack: [value] }));
    };
    const webhook = { "webhook.url": backend.url, "webhook.secrets": WEBHOOK_SECRET, "webhook.events": "say,fail" };
    const timeouts = { "webhook.timeout": "1m", drain_timeout: "1m" };
    const settings = { ...webhook, ...PUBLISH, ...timeouts, "limits.event_rate": 25 };
    [node] = await start(hooks, 1, settings);
  });
  after(() => Promise.all(ends.map((end) => end())));

  test("100 of 100 queued events of a client with retries arrive, in order", async (t) => {
    const client = open(t, node.url, { token: tokenOf("queued") }, RETRY_OPTIONS);
    const acks = await within("all acks", Promise.all(range(100).map((number) => client.emitWithAck("say", number))));
    assert.deepEqual(acks, range(100));
    assert.deepEqual([...new Set(storedOf("queued"))], range(100));
  });

  test("a burst waits in order, its excess gets no ack, and the client is still read", async (t) => {
    const client = await connect(t, node, "burst", { claims: { rooms: ["doc:1"] } });
    const acks = burst(client, 5000);
    assert.equal(await ask(client, "flotilla:publish", "doc:1", "typing"), undefined);
    assert.ok((await outcomes(node, "waited")) >= 250 && (await outcomes(node, "no_ack")) > 0);
    assert.equal(await ask(await connect(t, node, "bystander"), "say", "hello"), "hello");
    await until("more acks than the first second allows", () => acks.length >= 50);
    assert.deepEqual(acks.slice(0, 50), range(50));
  });

  test("events that wait are dropped when their user is revoked", async (t) => {
    const client = await connect(t, node, "revoked");
    const dropped = () => node.metric('flotilla_drops_total{reason="event_ended"}');
    const earlier = await dropped();
    const acks = burst(client, 275);
    await until("an ack", () => acks.length > 0);
    await ok(node, "revoke", { sub: "revoked" });
    const sent = storedOf("revoked").length;
    await until("each event to be sent or dropped", async () => {
      const cancelled = await node.metric('flotilla_webhook_events_total{outcome="cancelled"}');
      return storedOf("revoked").length + cancelled + (await dropped()) - earlier >= 275;
    });
    assert.ok(storedOf("revoked").length <= sent + 1, "only a request in progress is completed");
  });

  test("a token that is not valid yet waits, and so does the join that needs it", async (t) => {
    const client = await connect(t, node, "early");
    const token = tokenOf("early", { nbf: Date.now() / 1000 + 31, may_join: ["staff"] });
    const [renewed, joined] = await Promise.all([ask(client, "flotilla:token", token), ask(client, "join", "staff")]);
    assert.deepEqual([Object.keys(renewed), joined], [["expires_in"], undefined]);
  });

  test("a client that asks for error acks gets one shape, and its user", async (t) => {
    const client = await connect(t, node, "7", { auth: { flotilla: 1 } });
    for (const [event, code, retry] of [
      [["join", "admins"], "Forbidden", false],
      [["leave", 7], "BadRequest", false],
      [["flotilla:token", tokenOf("8")], "OtherUser", false],
      [["flotilla:token", tokenOf("7", { nbf: Date.now() / 1000 + 280 })], "TooEarly", true],
      [["unlisted"], "UnknownEvent", false],
      [["fail", 403], "Refused", false],
      [["fail", 503], "BackendFailed", true],
      [["fail", 200], "BackendFailed", true],
    ]) {
      const ack = await ask(client, ...event);
      assert.deepEqual(summary(ack), [code, retry, "string"]);
      assert.doesNotMatch(ack.error.message, /secret/);
    }
    assert.equal((await ask(client, "fail", 403)).error.status, 403);
    const { user, workers } = await ask(client, "flotilla:token", tokenOf("7", MAY_JOIN));
    assert.deepEqual([user, workers], ["7", false]);
    const acks = burst(client, 2000);
    assert.deepEqual(summary(await until("a refusal", () => acks.find((ack) => ack.error))), [
      "RateLimited",
      true,
      "string",
    ]);
  });

  test("other values of the key give the plain acks", async (t) => {
    for (const flotilla of ["1", { fleet: 1 }]) {
      const client = await connect(t, node, "7", { auth: { flotilla } });
      assert.equal((await ask(client, "join", "admins")).error, "Forbidden");
      assert.deepEqual(await ask(client, "unlisted"), { error: { code: "UnknownEvent" } });
      assert.deepEqual(Object.keys(await ask(client, "flotilla:token", tokenOf("7", MAY_JOIN))), ["expires_in"]);
      const acks = [];
      client.emit("fail", 503, (ack) => acks.push(ack));
      assert.deepEqual(await ask(client, "fail", 403), { error: { code: "Refused", status: 403 } });
      assert.deepEqual(acks, []);
    }
  });

  test("a node that stops handles the events that wait first", async (t) => {
    const client = await connect(t, node, "last", { claims: { rooms: ["doc:1"] } });
    const acks = burst(client, 60);
    await ask(client, "flotilla:publish", "doc:1", "typing");
    assert.equal(await node.stop("SIGTERM"), 0);
    await until("the disconnect", () => !client.connected);
    assert.deepEqual(acks, range(60));
  });
});

test("without a quorum, joins, leaves and tokens wait, and then get no ack", async (t) => {
  const settings = { ...PUBLISH, "cluster.lease": "4s", "raft.propose_timeout": "2s" };
  const [own, ...others] = await start(t, 3, settings);

  // A busy machine can close a connection, or let the quorum return too late for the waiting events.
  await again("an outage that keeps the connections", async () => {
    const claims = { rooms: ["doc:left", "doc:kept"] };
    const retrying = await connect(t, own, "retrying", RETRY_OPTIONS);
    const plain = await connect(t, own, "plain", { claims });
    const renewing = await connect(t, own, "renewing");
    const checking = await connect(t, own, "checking", { auth: { flotilla: 1 }, claims });
    const clients = [retrying, plain, renewing, checking];
    const ids = clients.map((client) => client.id);
    const areKept = () => clients.every((client, at) => client.id === ids[at]);
    function discard() {
      for (const client of clients) client.close();
      return false;
    }
    const givenUp = await outcomes(own, "no_ack");

    await Promise.all(others.map((other) => pause(other.child)));
    const retried = retrying.emitWithAck("join", "doc:joined").catch(() => "no ack");
    await until("the join to be given up", async () => !areKept() || (await outcomes(own, "no_ack")) > givenUp);
    const attempt = (client, ...event) =>
      client
        .timeout(20_000)
        .emitWithAck(...event)
        .catch(() => "no ack");
    const refusals = await Promise.all([
      attempt(checking, "join", "doc:joined"),
      attempt(checking, "flotilla:publish", "doc:kept", "typing"),
    ]);
    const waiting = [
      attempt(plain, "join", "doc:joined"),
      attempt(plain, "join", "doc:undone"),
      attempt(plain, "leave", "doc:kept"),
      attempt(plain, "leave", "doc:left"),
      attempt(plain, "leave", "doc:undone"),
      attempt(plain, "join", "doc:kept"),
      attempt(renewing, "flotilla:token", tokenOf("renewing", { rooms: ["doc:joined"] })),
    ];
    // This token changes nothing, so it needs no quorum and does not wait for the joins.
    const refreshed = await attempt(plain, "flotilla:token", tokenOf("plain", { ...MAY_JOIN, ...claims }));
    for (const other of others) other.child.kill("SIGCONT");

    const acks = [refreshed, ...(await Promise.all(waiting)), await retried];
    assert.deepEqual(
      acks.filter((ack) => ack?.error),
      [],
    );
    if (!areKept() || [...acks, ...refusals].includes("no ack")) return discard();
    assert.deepEqual(
      refusals.map(({ error }) => error.retry),
      [true, true],
    );
    assert.equal(refusals[1].error.code, "NoQuorum");
    await until("an emit to each room", async () => {
      const calls = ["undone", "kept", "left", "joined"].map((name) => ({
        emit: note({ rooms: [`doc:${name}`] }, name),
      }));
      return (await call(own, "batch", { calls }, { "idempotency-key": ids[0] })).status === 200;
    });
    const heard = [retrying, plain, renewing].map((client) => client.heard);
    await until("the last emit", () => !areKept() || heard.every((notes) => notes.includes("joined")));
    if (!areKept()) return discard();
    assert.deepEqual(heard, [["joined"], ["kept", "joined"], ["joined"]]);
    return true;
  });
});
