// The package in Chromium under StrictMode, on three nodes of this version and of the last release.
// TIMED=1 adds the time limits, and sends 100 events beyond the rate limit. That needs a quiet machine.

import assert from "node:assert/strict";
import { after, before, describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { launch } from "../../test/lib/pages.mjs";
import { FLOTILLA } from "../../test/lib/cluster.mjs";
import { NEWEST_RELEASE, releasedProgram } from "../../test/lib/releases.mjs";
import { startSite, until } from "./site.mjs";

const IS_TIMED = process.env.TIMED === "1";
const PUBLISH = { "publish.events": "cursor", "publish.rooms": "doc:*" };

async function takesAtMost(t, ms, promise) {
  const start = Date.now();
  const result = await promise;
  t.diagnostic(`${Date.now() - start} ms`);
  if (IS_TIMED) assert.ok(Date.now() - start <= ms, `took ${Date.now() - start} ms`);
  return result;
}

/** These cases disturb no other client, and run side by side. */
const CASES = {
  async "when one of two components unmounts, the other's list stays live"(t, { open }) {
    const ann = await open(t, "ann", { list: "doc:a", panel: "doc:a" });
    const bob = await open(t, "bob", { list: "doc:a" });
    await ann.sees("both lists", ({ list, panel }) => list.members === "ann,bob" && panel.members === "ann,bob");
    await ann.show({ list: "doc:a" });
    await bob.show({ list: "doc:b" });
    await ann.sees("Bob leave", ({ list }) => list.members === "ann");
    await bob.sees("the other room", ({ list }) => list.room === "doc:b" && list.members === "bob");
    await ann.show({ list: "doc:a", second: "doc:b" });
    await ann.sees("two rooms", ({ list, second }) => list.members === "ann" && second?.members === "ann,bob");
  },

  async "hooks wait for a missing room, but not for an empty name"(t, { open }) {
    const max = await open(t, "max", {});
    await max.run(({ show }) => show({ list: undefined, panel: null }));
    await max.sees("no room", ({ list, panel }) => list?.status === "left" && panel?.status === "left");
    await max.show({ list: "doc:m", panel: null });
    await max.sees("the room", ({ list }) => list.status === "joined" && list.members === "max");
    assert.ok(!max.view.errors.some((code) => ["BadRequest", "Forbidden"].includes(code)));
    await max.show({ list: "" });
    await max.sees("the refusal", ({ list }) => list.status === "refused");
  },

  async "sends beyond the rate limit all arrive, in order"(t, { open, backend }) {
    const cid = await open(t, "cid", { list: "doc:c" });
    const texts = Array.from({ length: IS_TIMED ? 100 : 20 }, (_, index) => `rate ${index}`);
    await cid.run(({ client }, texts) => Promise.all(texts.map((text) => client.send("say", "doc:c", text))), texts);
    assert.deepEqual(backend.textsOf("cid"), texts);
  },

  async "a send outlasts a failing backend, and a refusal is final"(t, { open, backend }) {
    const dan = await open(t, "dan", { list: "doc:d" });
    backend.failing.add("late");
    const sending = takesAtMost(t, 6000, dan.say("doc:d", "late"));
    await until("an attempt", () => backend.attempts.includes("late"));
    if (IS_TIMED) await delay(2000);
    backend.failing.delete("late");
    assert.deepEqual([await sending, await dan.say("doc:d", "spam")], ["stored late", "Refused"]);
    assert.deepEqual(backend.textsOf("dan"), ["late"]);
  },

  async "a token of another user ends the client, and nothing is sent"(t, { open, backend }) {
    const eve = await open(t, "eve", {});
    eve.claims.sub = "fay";
    const code = await eve.run(({ client }) => {
      client.socket.io.engine.close();
      const offline = new Promise((resolve) =>
        client.socket.connected ? client.socket.once("disconnect", resolve) : resolve(),
      );
      return offline.then(() => client.send("say", "doc:e", "of Eve")).catch((error) => error.code);
    });
    await eve.sees("the end", ({ client }) => client.status === "ended" && client.code === "OtherUser");
    assert.deepEqual([code, backend.attempts.includes("of Eve")], ["OtherUser", false]);
  },

  async "a refresh takes a room away, and a later one gives it back"(t, { open }) {
    const gil = await open(t, "gil", { list: "doc:g" }, { seconds: 4 });
    const { epoch } = gil.view.list;
    gil.claims.may_join = ["presence:doc:*"];
    await gil.sees("the refusal", ({ list }) => list.code === "Forbidden" && list.members === "");
    gil.claims.may_join.push("doc:g");
    await gil.sees("the room", ({ list }) => list.status === "joined" && list.members === "gil");
    assert.ok(gil.view.list.epoch > epoch);
  },

  async "after revoke, a client returns if it is still logged in, and otherwise ends"(t, { open, call }) {
    const laptop = await open(t, "hal", { list: "doc:h" });
    const phone = await open(t, "hal", { list: "doc:h" });
    const { epoch } = laptop.view.list;
    phone.claims = null;
    await call("revoke", { sub: "hal" });
    await phone.sees("the logout", ({ client, list }) => client.code === "LoggedOut" && list.status === "left");
    await laptop.sees("a new epoch", ({ list }) => list.epoch > epoch && list.members === "hal");
  },

  async "publish reaches the other member"(t, { open }) {
    const ida = await open(t, "ida", { list: "doc:i" });
    const jon = await open(t, "jon", { list: "doc:i" });
    await until("the event", async () => {
      await ida.run(({ publish }) => publish("cursor", 7));
      await delay(500);
      return jon.view.cursors.includes("ida 7");
    });
    assert.deepEqual(ida.view.cursors, []);
  },
};

/** These cases stop nodes, so they run one after the other. */
const FAULTS = {
  async "a join and a leave without a quorum take effect when it returns"(t, { open, cluster, call }) {
    const [own, ...others] = cluster.nodes;
    const kim = await open(t, "kim", { list: "doc:old" }, { nodes: [own] });
    await Promise.all(others.map((node) => node.stop("SIGKILL")));
    await kim.show({ list: "doc:new" });
    await own.until("the loss of the quorum", async () => !(await own.status()).ready);
    if (IS_TIMED) await delay(10_000);
    await kim.sees("the wait", ({ list }) => list.room === "doc:new" && list.status === "joining");
    await cluster.resume(others[0]);
    const hasLeft = async () => (await call("members", { to: { rooms: ["doc:old"] } })).total === 0 || delay(100);
    const joined = kim.sees("the room", ({ list }) => list.status === "joined" && list.members === "kim");
    await takesAtMost(t, 10_000, Promise.all([joined, until("the leave", hasLeft)]));
    await cluster.resume(others[1]);
  },

  async "a sender leaves a silent node, and then a killed one, without a balancer"(t, { open, cluster, backend }) {
    const lea = await open(t, "lea", { list: "doc:l" });
    await lea.say("doc:l", "before");
    const silent = await lea.node();
    silent.process.child.kill("SIGSTOP");
    assert.equal(await takesAtMost(t, 15_000, lea.say("doc:l", "silent")), "stored silent");
    await silent.stop("SIGKILL");
    await cluster.resume(silent);
    await (await lea.node()).stop("SIGKILL");
    assert.equal(await lea.say("doc:l", "killed"), "stored killed");
    assert.deepEqual(backend.textsOf("lea"), ["before", "silent", "killed"]);
    await lea.sees("the list", ({ list }) => list.status === "joined" && list.members === "lea");
  },
};

describe("the package on nodes", { concurrency: true }, () => {
  let browser;
  before(async () => (browser = await launch()));
  after(() => browser?.close());

  for (const release of [undefined, NEWEST_RELEASE]) {
    test(`of ${release ?? "this version"}`, { concurrency: true }, async (t) => {
      const program = release ? releasedProgram(t, release) : FLOTILLA;
      if (!program) return;
      const site = await startSite(t, browser, program, PUBLISH);
      const run = ([name, body]) => t.test(name, { timeout: 300_000 }, (t) => body(t, site));
      await Promise.all(Object.entries(CASES).map(run));
      for (const fault of Object.entries(FAULTS)) await run(fault);
      assert.deepEqual(site.pageErrors, []);
    });
  }
});
