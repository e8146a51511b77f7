// Tokens in the header Authorization. troubleshooting.test.mjs shows that it does not count by default.

import assert from "node:assert/strict";
import { test } from "node:test";
import { Socket } from "../lib/raw.mjs";
import { until } from "../lib/until.mjs";
import { ok, open, start, tokenFor } from "./push.mjs";

test("with auth.bearer_header", async (t) => {
  const [node] = await start(t, 1, { "auth.bearer_header": true });
  /** @type {(user: string) => Promise<unknown>} */
  const loggedIn = (user) => until(user, async () => (await ok(node, "sockets", { to: { session: { user } } })).total === 1);

  await t.test("the header logs a client in, on each transport", async (t) => {
    for (const [transport, scheme] of [["polling", "Bearer"], ["websocket", "bearer"]]) {
      const extraHeaders = { Authorization: `${scheme} ${await tokenFor(node, { sub: transport })}` };
      open(t, node.url, undefined, { transports: [transport], extraHeaders });
      await loggedIn(transport);
    }
  });

  await t.test("a token in auth leaves the header to the application", async (t) => {
    open(t, node.url, { token: await tokenFor(node, { sub: "ann" }) }, { extraHeaders: { authorization: "Bearer its-own" } });
    await loggedIn("ann");
  });

  await t.test("a bad token and another scheme are refused", async (t) => {
    const token = await tokenFor(node, { sub: "bob" });
    for (const [auth, authorization, code] of [
      [{}, "Bearer forged", "BadToken"],
      [{}, `Basic ${token}`, "NoToken"],
      [{ token: "forged" }, `Bearer ${token}`, "BadToken"],
    ]) {
      const client = open(t, node.url, auth, { extraHeaders: { authorization } });
      assert.equal((await until("a refusal", () => client.refusals[0])).data.code, code);
    }
  });

  await t.test("a native client that must show a new token gets no close frame", async (t) => {
    const headers = { authorization: `Bearer ${await tokenFor(node, { sub: "eve" })}` };
    const socket = await Socket.join(t, node, "/", { headers });
    await loggedIn("eve");
    await ok(node, "reconnect", { to: { session: { user: "eve" } } });
    assert.equal((await socket.end()).code, 1006);
  });
});
