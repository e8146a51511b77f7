// Parcels between a Node.js worker and clients on other nodes.

import assert from "node:assert/strict";
import { test } from "node:test";
import { serve } from "../../../workers/test/lib/servers.mjs";
import { connectAll, unique } from "../lib/client.mjs";
import { message, namesIn, range, start, withParcels } from "./parcels.mjs";

test("a worker's emits and acks reach clients on other nodes once and in order", async (t) => {
  // The worker ends before its node does.
  const hooks = [];
  const first = { after: (hook) => hooks.unshift(hook) };
  t.after(async () => {
    for (const hook of hooks) await hook();
  });
  const cluster = await start(first, Array(5).fill({}));
  const { nodes } = cluster;
  const io = await serve(first, cluster, { node: nodes[1] });
  io.on("connection", (socket) => {
    socket.on("echo", (data, ack) => {
      socket.join(data.name);
      ack(data);
    });
    socket.on("visit", (number, ack) => {
      const room = `${socket.id}/${number}`;
      socket.emit("msg", message(`own ${number}`));
      socket.join(room);
      io.to(room).emit("msg", message(`room ${number}`));
      io.to(room).except(socket.id).emit("msg", message("excepted"));
      socket.leave(room);
      io.to(room).emit("msg", message("after the leave"));
      ack(message(`ack ${number}`));
    });
  });
  const clients = await connectAll(first, nodes.filter((node) => node !== nodes[1]), { reconnection: false });

  await withParcels([nodes[1]], nodes, async () => {
    const expected = range(5).flatMap((number) => [`own ${number}`, `room ${number}`, `ack ${number}`]);
    for (const client of clients) {
      for (const number of range(5)) client.socket.emit("visit", number, (data) => client.inbox.push(data));
    }
    for (const client of clients) {
      await client.until("the last ack", () => client.inbox.at(-1)?.name === expected.at(-1));
      assert.deepEqual(namesIn(client.inbox.splice(0)), expected);
    }
  });

  // An ack goes directly to the client's node, unless it must follow a change. Here only acks are large.
  await withParcels([nodes[1]], nodes, async () => {
    const messages = range(5).map(() => message(unique("room")));
    const echoes = clients.map((client) => Promise.all(messages.map((data) => client.ask("echo", data))));
    for (const answers of await Promise.all(echoes)) assert.deepEqual(answers.flat(), messages);
  });
});
