// What an answer of push is worth while nodes are killed.

import assert from "node:assert/strict";
import { test } from "node:test";
import { pause } from "../../../workers/test/lib/pause.mjs";
import { until } from "../lib/until.mjs";
import { call, connect, heardBy, note, start } from "./push.mjs";

const everyone = { everyone: true };

for (const role of ["leader", "follower"]) {
  test(`batches that are repeated with their key arrive once and whole, while the asked ${role} is killed`, async (t) => {
    const nodes = await start(t, 3);
    const leader = (await nodes[0].status()).members.find((member) => member.role === "leader").name;
    const doomed = nodes.find((node) => (node.addresses.name === leader) === (role === "leader"));
    const others = nodes.filter((node) => node !== doomed);
    const clients = await Promise.all(others.map((node) => connect(t, node, { sub: "1" })));
    let [next, failures] = [0, 0];
    async function caller() {
      while (next < 600) {
        const number = next++;
        if (number === 300) doomed.child.kill("SIGKILL");
        const calls = [0, 1, 2].map((part) => ({ emit: note(everyone, [number, part]) }));
        const asked = [doomed, others[number % 2]];
        await until(`batch ${number}`, async () => {
          const node = asked.length > 1 ? asked.shift() : asked[0];
          const answer = await call(node, "batch", { calls }, { "idempotency-key": `${number}` }).catch(() => ({}));
          if (answer.status !== 200) failures += 1;
          return answer.status === 200;
        });
      }
    }
    await Promise.all(Array.from({ length: 16 }, caller));
    const [first, second] = await heardBy(others[0], clients);
    const numbers = first.filter(([, part]) => part === 0).map(([number]) => number);
    assert.deepEqual(first, numbers.flatMap((number) => [[number, 0], [number, 1], [number, 2]]));
    assert.deepEqual(numbers.toSorted((a, b) => a - b), Array.from({ length: 600 }, (_, number) => number));
    assert.deepEqual(second, first);
    assert.ok(failures > 0);
  });
}

test("a call that has not happened for lack of a quorum never happens", async (t) => {
  const nodes = await start(t, 3, { "cluster.lease": "4s", "raft.propose_timeout": "2s" });
  const client = await connect(t, nodes[0], { sub: "1", rooms: ["deck"] });
  await Promise.all(nodes.slice(1).map((node) => pause(node.child)));
  const unknown = await call(nodes[0], "emit", note(everyone, "perhaps"), { "idempotency-key": "k" });
  assert.deepEqual([unknown.status, unknown.error.happened], [504, "unknown"]);
  await until("the end of the lease", async () => !(await nodes[0].status()).ready);
  for (const [name, body] of [["emit", note(everyone, "never")], ["disconnect", { to: everyone }], ["sockets", { to: everyone }]]) {
    const { status, error } = await call(nodes[0], name, body);
    assert.deepEqual([status, error.code, error.happened], [503, "NoQuorum", "no"], name);
  }
  for (const node of nodes.slice(1)) node.child.kill("SIGCONT");
  const repeat = () => call(nodes[0], "emit", note(everyone, "perhaps"), { "idempotency-key": "k" });
  await until("the quorum", async () => (await repeat()).status === 200);
  assert.deepEqual(await heardBy(nodes[0], [client]), [["perhaps"]]);
});
