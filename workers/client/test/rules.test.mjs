// The package's rules, against a scripted node and with a fake clock.

import assert from "node:assert/strict";
import { getEventListeners } from "node:events";
import { describe, test } from "node:test";
import { Manager } from "socket.io-client";
import { failureOf, scripted, tokenOf } from "./scripted.mjs";

const temporary = (code) => ({ error: { code, message: code, retry: true } });

describe("tokens", () => {
  for (const [name, dropsEvery] of [
    ["on one connection", 40_000],
    ["while connections are lost", 2000],
  ]) {
    test(`a route that fails for 40 s gets at most 15 requests, ${name}`, async (t) => {
      t.mock.method(Math, "random", () => 0);
      let requests = 0;
      let isDown = true;
      const token = async () => {
        requests++;
        if (isDown) throw new Error("502");
        return tokenOf({ sub: "ann" });
      };
      const { client, node, advance, errors } = scripted(t, { token });
      for (let time = 0; time < 40_000; time += dropsEvery) {
        await advance(dropsEvery);
        node.drop();
      }
      assert.ok(requests >= 5 && requests <= 15, `${requests} requests`);
      assert.deepEqual(errors, Array(requests).fill("TokenFailed"));
      isDown = false;
      await advance(10_000);
      assert.deepEqual([client.status, client.reason], ["connected", undefined]);
    });
  }

  test("a revoked token is replaced with backoff, and a bad one ends the client", async (t) => {
    const { client, node, advance, errors } = scripted(t);
    node.admit = () => ({ message: "revoked", data: { code: "TokenRevoked" } });
    await advance(40_000);
    assert.ok(node.logins.length >= 5 && node.logins.length <= 15, `${node.logins.length} logins`);
    assert.deepEqual([client.status, client.reason.code], ["connecting", "TokenRevoked"]);
    node.admit = () => ({ message: "its signature fits no key", data: { code: "BadToken" } });
    await advance(10_000);
    assert.deepEqual([client.status, client.reason.message], ["ended", "its signature fits no key"]);
    assert.equal(errors.at(-1), "BadToken");
  });

  test("a function that hangs is aborted, and the token of an ended connection is not used", async (t) => {
    const calls = [];
    const token = (signal) => new Promise((resolve) => calls.push({ signal, resolve }));
    const { node, advance } = scripted(t, { token, socket: { auth: { theme: "dark" } } });
    await advance(11_000);
    node.drop();
    await advance(5000);
    assert.deepEqual(
      calls.map(({ signal }) => signal.aborted),
      [true, true, false],
    );
    calls.forEach(({ resolve }, index) => resolve(`token ${index}`));
    await advance();
    assert.deepEqual(node.logins, [{ theme: "dark", token: "token 2", flotilla: 1 }]);
    assert.deepEqual(node.received("flotilla:token"), []);
  });

  test("a token is refreshed after half of its lifetime, and on request", async (t) => {
    let jti = 0;
    const { client, node, advance } = scripted(t, { token: () => tokenOf({ sub: "ann", jti: ++jti }) });
    const room = client.join("doc:1");
    await advance(1_799_000);
    assert.equal(jti, 1);
    const { epoch } = room;
    await advance(2000);
    client.refresh();
    await advance();
    assert.equal(new Set(node.received("flotilla:token").flat()).size, 3);
    assert.deepEqual([room.epoch, node.received("join").length, node.logins.length], [epoch, 1, 1]);
  });

  test("the page of a captive portal is not taken for a token", async (t) => {
    const tokens = [tokenOf({ sub: "ann" }), "<html>", tokenOf({ sub: "ann" })];
    const { client, node, advance, errors } = scripted(t, { token: () => tokens.shift() });
    await advance();
    node.drop();
    await advance(5000);
    assert.deepEqual([client.status, errors, node.logins.length], ["connected", ["TokenFailed"], 2]);
  });

  for (const [name, first, repeats, expected] of [
    ["undefined is replaced", undefined, 1, ["connected", 2]],
    ["a maintenance page is replaced", "<html>", 5, ["connected", 6]],
    ["never a JWT ends the client", "<html>", Infinity, ["ended", 6]],
    ["empty ends the client at once", "", 1, ["ended", 1]],
  ]) {
    test(`a first token that is ${name}`, async (t) => {
      let calls = 0;
      const { client, node, advance } = scripted(t, { token: () => (++calls > repeats ? tokenOf({}) : first) });
      node.admit = ({ token }) => calls <= repeats && { data: { code: token ? "BadToken" : "NoToken" } };
      await advance(60_000);
      assert.deepEqual([client.status, calls], expected);
    });
  }

  test("nothing is sent as another user whom only the node recognises", async (t) => {
    let user = "ann";
    const { client, node, advance } = scripted(t, { token: () => tokenOf({ email: user }) });
    node.handlers["flotilla:token"] = (ack) => setTimeout(() => ack({ expires_in: 3600, user }), 100);
    await advance(100);
    node.drop();
    user = "bob";
    const failure = failureOf(client.send("say"));
    await advance(5000);
    assert.deepEqual([await failure, node.received("say")], [["OtherUser", false], []]);
  });

  test("a node that does not know the refresh is reported, and is never probed", async (t) => {
    const { client, node, advance, errors } = scripted(t);
    delete node.handlers["flotilla:token"];
    await advance(600_000);
    assert.deepEqual([client.status, errors, node.received("flotilla:token").length], ["connected", ["NoRefresh"], 1]);
  });
});

describe("the official socket", () => {
  test("is reported if it lacks a private member", async (t) => {
    const reconnect = Object.getOwnPropertyDescriptor(Manager.prototype, "reconnect");
    delete Manager.prototype.reconnect;
    const messages = [];
    t.mock.method(console, "warn", (message) => messages.push(message));
    const { client, advance } = scripted(t);
    Object.defineProperty(Manager.prototype, "reconnect", reconnect);
    await advance();
    assert.deepEqual([client.status, messages], ["connected", ["flotilla: socket.io-client has no reconnect"]]);
  });

  test("reconnects and fetches its token at once when the browser is online again", async (t) => {
    const window = new EventTarget();
    for (const name of ["addEventListener", "removeEventListener"]) {
      globalThis[name] = (event, listener, options) => {
        assert.ok(!options?.signal, "jsdom refuses the signals of Node.js");
        window[name](event, listener);
      };
      t.after(() => delete globalThis[name]);
    }
    let isDown = true;
    const { client, node, advance } = scripted(t, { token: () => (isDown ? assert.fail() : tokenOf({})) });
    let reconnects = 0;
    client.socket.io.on("reconnect", () => reconnects++);
    await advance(60_000);
    node.drop();
    isDown = false;
    for (const ms of [0, 60_000]) {
      window.dispatchEvent(new Event("online"));
      await advance(ms);
      assert.deepEqual([client.status, reconnects, node.hosts.length], ["connected", 1, 2]);
    }
    assert.equal(client.socket.io.reconnectionDelayMax(), 5000);
    client.close();
    assert.deepEqual(getEventListeners(window, "online"), []);
  });

  test("may lose all its listeners", async (t) => {
    const { client, node, advance } = scripted(t);
    const list = client.watch("doc:1");
    await advance();
    client.socket.removeAllListeners();
    node.pid = "second";
    node.drop();
    await advance(2000);
    node.emit("presence", { room: "doc:1", count: 300, members: null });
    await advance();
    assert.deepEqual([node.received("join").length, list.count], [2, 300]);
  });

  test("ends the client by its disconnect, also while offline", async (t) => {
    const { client, node, advance } = scripted(t);
    await advance();
    node.drop();
    client.socket.disconnect();
    await advance();
    assert.deepEqual([client.status, client.reason.code], ["ended", "Closed"]);
  });

  test("keeps no event for another user's socket after a missed ping", async (t) => {
    let user = "ann";
    const { client, node, advance } = scripted(t, { token: () => tokenOf({ email: user }) });
    node.handlers["flotilla:token"] = (ack) => ack({ expires_in: 3600, user });
    await advance();
    user = "bob";
    // The device has slept beyond the ping timeout.
    client.socket.io.engine._pingTimeoutTime = 1;
    const failure = failureOf(client.send("say"));
    await advance(5000);
    assert.deepEqual([(await failure)[0], node.received("say")], ["OtherUser", []]);
  });
});

describe("send", () => {
  test("waits for the first attempt of each join, also on a new socket", async (t) => {
    const { client, node, advance } = scripted(t);
    let isMember = false;
    node.handlers.join = (ack) => setTimeout(() => ack(void (isMember = true)), 100);
    node.handlers.say = (ack) => ack(isMember);
    client.join("doc:1");
    const first = client.send("say");
    await advance(1000);
    isMember = false;
    node.pid = "second";
    node.drop();
    const second = client.send("say");
    await advance(3000);
    assert.deepEqual([await first, await second], [true, true]);
  });

  test("copies its arguments, and reports a lasting failure once", async (t) => {
    const { client, node, advance, errors } = scripted(t);
    const draft = { lines: ["hi"] };
    failureOf(client.send("save", draft));
    draft.lines.pop();
    await advance(60_000);
    assert.deepEqual([node.received("save")[0][0], errors], [{ lines: ["hi"] }, ["NoAck"]]);
  });

  test("retries with one id for four minutes, and then goes on with the next event", async (t) => {
    const { client, node, advance } = scripted(t);
    node.handlers.next = (ack) => ack("done");
    const sending = client.send("say", "hi");
    const failure = failureOf(sending);
    const next = client.send("next");
    await advance(239_000);
    const attempts = node.received("say");
    assert.ok(attempts.length > 10);
    assert.deepEqual(attempts, Array(attempts.length).fill(["hi", sending.id]));
    assert.deepEqual(node.received("next"), []);
    await advance(20_000);
    assert.deepEqual([await failure, await next], [["Timeout", true], "done"]);
    const { cause } = await sending.catch((error) => error);
    assert.deepEqual([cause.code, cause.message.includes(sending.id)], ["NoAck", true]);
  });

  for (const [name, handler] of [
    ["fails", (ack) => ack(temporary("BackendFailed"))],
    ["hangs", () => {}],
  ]) {
    test(`cancel ends an event while the backend ${name}, and keeps the order of the others`, async (t) => {
      const { client, node, advance } = scripted(t);
      node.handlers.bad = handler;
      node.handlers.say = (ack) => ack("done");
      const [bad, waiting, last] = ["bad", "say", "say"].map((event) => client.send(event));
      await advance(5000);
      waiting.cancel();
      assert.deepEqual(await failureOf(waiting), ["Cancelled", false]);
      await advance();
      assert.deepEqual(node.received("say"), []);
      const attempts = node.received("bad").length;
      bad.cancel();
      assert.deepEqual([await failureOf(bad), await last], [["Cancelled", true], "done"]);
      last.cancel();
      await advance(60_000);
      assert.deepEqual([node.received("bad").length, node.received("say")], [attempts, [[last.id]]]);
    });
  }

  test("the four minutes begin with the first attempt, and also pass offline", async (t) => {
    const { client, node, advance } = scripted(t);
    const first = failureOf(client.send("lost"));
    const second = client.send("say");
    node.handlers.say = (ack) => ack("done");
    await advance();
    node.isDown = true;
    node.drop();
    await advance(241_000);
    assert.deepEqual([await first, client.reason.code], [["Timeout", true], "Unreachable"]);
    await advance(600_000);
    node.isDown = false;
    await advance(10_000);
    assert.deepEqual([await second, node.received("lost").length], ["done", 1]);
  });

  for (const random of [0, 0.5, 0.999]) {
    test(`takes less than 6 s if the backend fails for 2 s, with the jitter ${random}`, async (t) => {
      t.mock.method(Math, "random", () => random);
      const { client, node, advance } = scripted(t);
      const start = Date.now();
      node.handlers.say = (ack) => ack(Date.now() < start + 2000 ? temporary("BackendFailed") : Date.now() - start);
      const sending = client.send("say");
      await advance(20_000);
      assert.ok((await sending) < 6000);
    });
  }

  test("retries only what is temporary", async (t) => {
    const { client, node, advance } = scripted(t);
    for (const [first, expected] of [
      [temporary("Busy"), "resolved"],
      [{ error: null }, "resolved"],
      [{ error: { code: "Refused", status: 403 } }, ["Refused", false]],
      [{ error: { code: "Draining", retry: false } }, ["Draining", false]],
      [{ error: { message: "too long" } }, ["Refused", false]],
      [{ error: "Timeout" }, ["Timeout", false]],
    ]) {
      const acks = [first];
      node.handlers.say = (ack) => ack(acks.shift());
      const result = failureOf(client.send("say"));
      await advance(1000);
      assert.deepEqual(await result, expected, JSON.stringify(first));
    }
  });

  test("refuses an event that can never be sent, and keeps the connection", async (t) => {
    const { client, node, advance } = scripted(t);
    node.handlers.say = (ack) => ack("done");
    const cycle = {};
    cycle.self = cycle;
    for (const [code, ...event] of [
      ["TooLarge", "say", "é".repeat(500)],
      ["TooLarge", "say", new Uint8Array(1001)],
      ["TooLarge", "say", Array(11).fill(new Uint8Array(1))],
      ["TooLarge", "say", ...Array(100).fill(0)],
      ["BadEvent", "say", 1n],
      ["BadEvent", "say", cycle],
      ["BadEvent", "connect"],
    ]) {
      const failure = failureOf(client.send(...event));
      await advance();
      assert.deepEqual(await failure, [code, false]);
    }
    assert.deepEqual(await new Promise((resolve) => client.socket.emit("say", (...ack) => resolve(ack))), ["done"]);
  });

  test("the queue holds 1,000 events, and close rejects them and leaves no timer", async (t) => {
    const { client, advance, timers } = scripted(t);
    const room = client.join("doc:1");
    const failures = Array.from({ length: 1001 }, () => failureOf(client.send("say")));
    await advance(4000);
    client.close();
    await advance();
    const expected = [["Closed", true], ...Array(999).fill(["Closed", false]), ["QueueFull", false]];
    assert.deepEqual(await Promise.all(failures), expected);
    assert.deepEqual([client.status, room.status, timers.size], ["ended", "left", 0]);
  });
});

describe("a late ack", () => {
  test("behind a slow download does not lead to a loop of reconnects", async (t) => {
    const { node, advance } = scripted(t);
    await advance();
    node.handlers["flotilla:token"] = (ack) => setTimeout(() => ack({ expires_in: 3600 }), 10_000);
    node.drop();
    await advance(300_000);
    assert.equal(node.hosts.length, 3);
  });

  test("at a silent node leads to the next address within 10 s", async (t) => {
    const { client, node, advance } = scripted(t, {}, ["http://one", "http://two"]);
    await advance();
    node.isSilent = true;
    node.handlers.say = (ack) => ack("done");
    const sending = client.send("say");
    await advance(8000);
    node.isSilent = false;
    await advance(2000);
    assert.deepEqual([await sending, node.hosts.sort()], ["done", ["one", "two"]]);
  });

  for (const [name, options, workers, isSilent] of [
    ["the node responds to the probe", {}, undefined, false],
    ["the node has workers", {}, true, true],
    ["the probe is off", { probe: false }, undefined, true],
  ]) {
    test(`keeps the connection if ${name}`, async (t) => {
      const { client, node, advance } = scripted(t, options);
      node.handlers["flotilla:token"] = (ack) => ack({ expires_in: 3600, workers });
      await advance();
      node.isSilent = isSilent;
      failureOf(client.send("say"));
      await advance(60_000);
      assert.equal(node.hosts.length, 1);
    });
  }
});

describe("rooms", () => {
  test("a later reference to a joined room is notified too", async (t) => {
    const { client, advance } = scripted(t);
    client.join("doc:1");
    await advance();
    const seen = [];
    const room = client.join("doc:1");
    room.subscribe(() => seen.push(room.status));
    await advance();
    assert.deepEqual(seen, ["joined"]);
  });

  test("a join after refresh is not refused before the new token has arrived", async (t) => {
    const token = () => new Promise((resolve) => setTimeout(() => resolve(tokenOf({ sub: "ann" })), 100));
    const { client, node, advance, errors } = scripted(t, { token });
    node.handlers.join = (ack) => ack(node.received("flotilla:token").length > 1 ? undefined : { error: "Forbidden" });
    await advance(100);
    client.refresh();
    const room = client.join("doc:1");
    await advance(1000);
    assert.deepEqual([room.status, errors], ["joined", []]);
  });

  test("a forbidden join is not repeated while a refresh fails", async (t) => {
    const tokens = [tokenOf({ sub: "ann" })];
    const { client, node, advance } = scripted(t, { token: () => tokens.shift() });
    node.handlers.join = (ack) => ack({ error: "Forbidden" });
    await advance();
    client.refresh();
    const room = client.join("doc:1");
    await advance(60_000);
    assert.deepEqual([room.status, node.received("join").length], ["joining", 1]);
  });

  for (const privateRooms of [false, true]) {
    test(`the epoch grows only if a token may have taken something away, privateRooms ${privateRooms}`, async (t) => {
      let claims = { may_join: ["doc:*", "a"] };
      const { client, advance } = scripted(t, { privateRooms, token: () => tokenOf(claims) });
      const room = client.join("doc:1");
      await advance();
      for (const [next, grows] of [
        [{ may_join: ["b", "a", "doc:*"] }, false],
        [{ may_join: ["doc:*"] }, !privateRooms],
        [{ rooms: ["doc:1"] }, true],
        [{ may_join: ["doc:1"] }, true],
        [{ may_join: ["doc:1"], session: { team: "red" } }, true],
      ]) {
        const { epoch } = room;
        claims = next;
        client.refresh();
        await advance();
        assert.equal(room.epoch > epoch, grows, JSON.stringify(next));
      }
    });
  }

  test("a join is retried after each temporary failure", async (t) => {
    const { client, node, advance } = scripted(t);
    const codes = ["NoQuorum", "Timeout", "Draining", "Overloaded", "Gone"];
    node.handlers.join = (ack) => ack(codes.length > 0 ? temporary(codes.shift()) : undefined);
    const room = client.join("doc:1");
    await advance(10_000);
    assert.equal(room.status, "joined");
  });

  test("references share one join, and only the last one leaves", async (t) => {
    const { client, node, advance } = scripted(t);
    await advance();
    client.join("doc:0").leave();
    const rooms = [client.join("doc:1"), client.join("doc:1")];
    await advance();
    rooms[0].leave();
    rooms[0].leave();
    await advance();
    assert.deepEqual([rooms[0].status, rooms[1].status, node.received("leave")], ["left", "joined", []]);
    rooms[1].leave();
    await advance();
    assert.deepEqual([node.received("join"), node.received("leave")], [[["doc:1"]], [["doc:1"]]]);
  });

  test("a join without an ack is undone by a leave", async (t) => {
    const { client, node, advance } = scripted(t);
    delete node.handlers.join;
    const room = client.join("doc:1");
    await advance();
    room.leave();
    await advance(13_000);
    assert.deepEqual(node.received("leave"), [["doc:1"]]);
  });

  test("a join is retried within 5 s, however long it has failed", async (t) => {
    const { client, node, advance } = scripted(t);
    node.handlers.join = (ack) => ack(temporary("NoQuorum"));
    const room = client.join("doc:1");
    await advance(600_000);
    assert.equal(room.status, "joining");
    node.handlers.join = (ack) => ack();
    await advance(5000);
    assert.equal(room.status, "joined");
  });

  test("the epoch grows with a new socket, but not with a recovered one", async (t) => {
    const { client, node, advance } = scripted(t);
    const room = client.join("doc:1");
    const seen = [];
    const epochs = [];
    room.subscribe(() => {
      if (room.epoch > (epochs.at(-1) ?? 0)) epochs.push(room.epoch);
      seen.push(`${room.status} ${epochs.length}`);
    });
    for (const pid of ["first", "second"]) {
      await advance();
      node.pid = pid;
      node.drop();
      await advance(2000);
    }
    const changes = seen.filter((it, index) => it !== seen[index - 1]);
    assert.deepEqual(changes, ["joining 0", "joined 1", "joining 1", "joined 1", "joining 1", "joined 2"]);
    assert.equal(client.epoch, 2);
  });

  test("a join that a new token overtakes is checked again", async (t) => {
    let claims = { sub: "ann", may_join: ["doc:1"] };
    const { client, node, advance } = scripted(t, { token: () => tokenOf(claims) });
    node.handlers.join = (ack) => setTimeout(() => ack(), 1000);
    const room = client.join("doc:1");
    await advance();
    claims = { sub: "ann" };
    node.handlers.join = (ack) => ack({ error: "Forbidden" });
    client.refresh();
    await advance(1000);
    assert.deepEqual([room.status, room.reason.code], ["refused", "Forbidden"]);
  });

  test("a list follows changes, and becomes a count in a large room", async (t) => {
    const { client, node, advance } = scripted(t);
    const list = client.watch("doc:1");
    const member = (user, info = {}) => ({ user, info });
    await advance();
    for (const [event, expected] of [
      [{ count: 1, joined: [member("ann")], left: [] }, null],
      [{ count: 2, members: [member("ann"), member("bob")] }, [member("ann"), member("bob")]],
      [{ count: 1, joined: [member("ann", { name: "A" })], left: ["bob", "eve"] }, [member("ann", { name: "A" })]],
      [{ count: 300, members: null }, null],
    ]) {
      node.emit("presence", { room: "doc:1", ...event });
      node.emit("presence", { room: "doc:2", count: 0, members: [] });
      node.emit("presence", null);
      await advance();
      assert.deepEqual([list.count, list.members], [event.count, expected]);
    }
  });

  test("publish drops events while offline, and reports a refusal once", async (t) => {
    const { client, node, advance, errors } = scripted(t);
    node.handlers["flotilla:publish"] = (ack) => ack({ error: { code: "UnknownEvent" } });
    const room = client.join("doc:1");
    room.publish("cursor", 0);
    await advance();
    room.publish("cursor", 1);
    room.publish("cursor", 2);
    await advance();
    const sent = node.received("flotilla:publish").map((args) => args.join());
    assert.deepEqual([sent, errors], [["doc:1,cursor,1", "doc:1,cursor,2"], ["UnknownEvent"]]);
  });
});
