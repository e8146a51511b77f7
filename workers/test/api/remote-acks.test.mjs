// Acks from and for a client at another node than its worker's.

import assert from "node:assert/strict";
import { test } from "node:test";
import { next } from "../lib/clients.mjs";
import { startCluster } from "../lib/cluster.mjs";
import { pair, serve } from "../lib/servers.mjs";

const ROUNDS = 50;

test("with a client at another node", async (t) => {
  const cluster = await startCluster(t, 3);
  const io = await serve(t, cluster);
  const chat = io.of("/chat");
  const { url } = cluster.nodes[1];

  await t.test("a broadcast gets the ack of a member that leaves the room right after it", async (t) => {
    const [client, socket] = await pair(t, io, url);
    client.on("last round", (round, answer) => answer(round));
    for (let round = 0; round < ROUNDS; round++) {
      socket.join("game");
      await io.confirmRooms();
      const answers = io.to("game").timeout(30_000).emitWithAck("last round", round);
      io.in("game").socketsLeave("game");
      assert.deepEqual(await answers, [round]);
    }
  });

  await t.test("an ack outside the main namespace precedes the disconnect that follows it", async (t) => {
    chat.on("connection", (socket) => {
      socket.on("say", () => chat.emit("said"));
      socket.on("log in", (ack) => {
        ack("wrong password");
        socket.disconnect();
      });
    });
    for (let round = 0; round < ROUNDS; round++) {
      const [client] = await pair(t, chat, `${url}/chat`);
      const heard = [];
      client.emit("say");
      await new Promise(setImmediate);
      client.emit("log in", (answer) => heard.push(answer));
      await next(client, "disconnect");
      assert.deepEqual(heard, ["wrong password"]);
    }
  });
});
