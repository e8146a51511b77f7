// One process of clients for `crowds.mjs`. They reconnect with the delays of the official client.

import { setTimeout as sleep } from "node:timers/promises";
import { LightClient } from "./light-client.mjs";
import { greetings, range, tokenOf } from "./setups.mjs";

const { first, count, options, hasTokens } = JSON.parse(process.argv[2]);
const clients = range(count).map((at) => new LightClient({ ...options, token: hasTokens ? tokenOf(`u${first + at}`) : undefined }));

/** Connects the client number `at`, until it is in its rooms. */
async function enter(at, ports, result, attempt = 0) {
  for (const client = clients[at]; ; attempt += 1) {
    if (attempt > 0) await sleep(Math.min(5000, 2 ** (attempt - 1) * (500 + 1000 * Math.random())));
    if (!(await client.connect(ports[(at + attempt) % ports.length]))) {
      result.failed += 1;
    } else if (client.recovered) {
      return void (result.recovered += 1);
    } else {
      const answers = await client.ask(...greetings(first + at));
      result.refused += answers.filter((answer) => answer?.error).length;
      if (client.connected) return;
    }
  }
}

const commands = {
  /** Connects all clients, 256 at a time. */
  async paced(ports, result) {
    const left = range(count);
    await Promise.all(range(256).map(async () => {
      while (left.length > 0) await enter(left.pop(), ports, result);
    }));
  },
  /** All clients have lost their connections, and come back by themselves. */
  storm: (ports, result) => Promise.all(range(count).map((at) => enter(at, ports, result, 1))),
};

process.on("disconnect", () => process.exit());
process.on("message", async ({ command, ports }) => {
  const result = { recovered: 0, failed: 0, refused: 0 };
  await commands[command](ports, result);
  process.send(result);
});
