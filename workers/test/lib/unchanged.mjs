// Starts the applications `apps/unchanged.*`, and clients that count their messages in both directions.

import assert from "node:assert/strict";
import { connect } from "./clients.mjs";
import { path, until, untilWorkers } from "./cluster.mjs";

/** A client sends its next event this long after an ack. That keeps the load low. */
const PAUSE_MS = 300;

/** `language` is "js" or "py". `NODE_OPTIONS` of `env` is added to those for `register`. */
export function spawnUnchanged(cluster, language, nodes, env = {}) {
  const NODE_OPTIONS = `--require "${path("node/register.js")}" ${env.NODE_OPTIONS ?? ""}`;
  return cluster.spawn(path(`test/apps/unchanged.${language}`), nodes, {
    FLOTILLA_APPLICATION: "shop",
    ...env,
    NODE_OPTIONS,
  });
}

/** Waits until each node knows these workers and no others. A failure shows their output. */
export async function untilLinked(nodes, workers) {
  try {
    await untilWorkers(nodes, workers.length);
  } catch (cause) {
    throw new Error(`not all workers have a link:\n${workers.map(({ output }) => output).join("---\n")}`, { cause });
  }
}

/** Expects that one worker handles each event once, with one epoch, and that each of its emits arrives once. */
class Talker {
  faults = [];
  sent = 0;
  acked = 0;
  heard = 0;
  /** The pid of the worker and the epoch, by the first ack. */
  pid;
  epoch;

  constructor(client) {
    this.client = client;
    client.on("disconnect", (reason) => this.faults.push(`disconnected: ${reason}`));
    client.on("down", (number) => number === ++this.heard || this.faults.push(`emit ${this.heard} was ${number}`));
    this.#send();
  }

  #send() {
    if (!this.client.connected) return;
    this.client.emit("up", ++this.sent, ({ count, pid, epoch }) => {
      if (this.acked === 0) Object.assign(this, { pid, epoch });
      this.acked += 1;
      if (count !== this.acked || pid !== this.pid || epoch !== this.epoch)
        this.faults.push(`ack ${this.acked} has the count ${count}, the pid ${pid} and the epoch ${epoch}`);
      setTimeout(() => this.#send(), PAUSE_MS);
    });
  }
}

export async function startTalker(t, node, options) {
  return new Talker(await connect(t, node.url, options));
}

/** Waits until each client has the ack and the emit of an event that it has not sent yet. */
export async function allGoOn(talkers) {
  const goals = talkers.map(({ sent }) => sent + 1);
  const check = () => {
    assert.deepEqual(
      talkers.flatMap(({ faults }) => faults),
      [],
    );
    return talkers.every(({ acked, heard }, at) => Math.min(acked, heard) >= goals[at]);
  };
  await until("more messages", check, () =>
    talkers.map(({ sent, acked, heard, pid }) => ({ sent, acked, heard, pid })),
  );
}
