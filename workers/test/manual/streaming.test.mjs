// Runs the applications and the client of docs/guides/streaming.md on three nodes.

import assert from "node:assert/strict";
import { readFileSync, writeFileSync } from "node:fs";
import { join } from "node:path";
import { after, before, describe, test } from "node:test";
import { setTimeout as delay } from "node:timers/promises";
import { next, open } from "../lib/clients.mjs";
import { Cluster, path, until, untilWorkers, within } from "../lib/cluster.mjs";

const PAGE = readFileSync(path("../docs/guides/streaming.md"), "utf8");
const [NODE_APP, CLIENT, PYTHON_APP] = [...PAGE.matchAll(/```(?:js|python)\n(.*?)```/gs)].map(([, code]) => code);
// The recovery that `flotilla init` writes.
const SETTINGS = { "recovery.max_age": "2m", "recovery.skip_middlewares": false };
const [, DRAIN_TIMEOUT] = /FLOTILLA_WORKER_DRAIN_TIMEOUT=(\S+)/.exec(PAGE);
const TOKENS = Array.from({ length: 300 }, (_, number) => `word${number} `);
const GATE = 10;

// The tests wrap the page's model. It logs each token, and stops at GATE until the file named by the question exists.
const LANGUAGES = {
  "Node.js": {
    extension: "cjs",
    withoutDirect: (code) => code.replace("socket.direct.emit", "io.to(socket.id).emit"),
    code: `${NODE_APP.replace("8080", "0")}
const original = model;
model = async function* (question) {
  let count = 0;
  for await (const token of original(question)) {
    while (count === ${GATE} && !require("node:fs").existsSync(question)) await sleep(20);
    console.log(question, ++count);
    yield token;
  }
};`,
  },
  Python: {
    extension: "py",
    withoutDirect: (code) => code.replace(", direct=True", ""),
    code: `${PYTHON_APP}
import os, uvicorn
original = model
async def model(question):
    count = 0
    async for token in original(question):
        while count == ${GATE} and not os.path.exists(question):
            await asyncio.sleep(0.02)
        count += 1
        print(question, count, flush=True)
        yield token
uvicorn.run(app, port=0)
`,
  },
};

const cluster = new Cluster();
let files = 0;
const newFile = (extension) => join(cluster.directory, `${(files += 1)}.${extension}`);

before(() => cluster.start(3, SETTINGS));
after(() => cluster.stop());

/** The worker is at the first node, and the clients are at the others. Resolves when there are `count` workers. */
async function startWorker(code, extension, count) {
  const file = newFile(extension);
  writeFileSync(file, code);
  const env = { NODE_PATH: path("node_modules"), FLOTILLA_WORKER_DRAIN_TIMEOUT: DRAIN_TIMEOUT };
  const worker = cluster.spawn(file, [cluster.nodes[0]], env);
  await worker.until("a linked worker", async () => (await cluster.nodes[0].metric("flotilla_workers")) === count);
  await untilWorkers(cluster.nodes, count);
  return worker;
}

/** Runs the page's client, and resolves when it has printed the tokens before the gate. */
async function startStream(t, worker, options) {
  const question = newFile("gate");
  const socket = open(t, cluster.nodes[1].url, options);
  const emit = socket.emit.bind(socket);
  socket.emit = (event) => emit(event, question);
  const printed = [];
  const disconnects = [];
  socket.on("disconnect", (reason) => disconnects.push(reason));
  const stdout = { write: (text) => printed.push(text) };
  new Function("io", "process", CLIENT.replace(/^import .*/, ""))(() => socket, { stdout });
  await worker.until("the first tokens", () => printed.length === GATE);
  return {
    socket,
    printed,
    disconnects,
    openGate: () => writeFileSync(question, ""),
    produced: () => worker.output.split(question).length - 1,
    async assertWholeAnswer() {
      const state = () => ({ last: printed.at(-1), disconnects, log: worker.output.slice(-400) });
      await until("the answer", () => disconnects.includes("io client disconnect"), state);
      assert.equal(printed.join(""), TOKENS.join(""));
    },
  };
}

/** Breaks the connection, and reconnects to another node once the model has produced `count` tokens. */
async function reconnectAt(stream, count) {
  await Promise.all([next(stream.socket, "disconnect"), stream.socket.io.engine.close()]);
  stream.openGate();
  await until(`${count} tokens`, () => stream.produced() >= count);
  stream.socket.io.uri = cluster.nodes[2].url;
  await next(stream.socket.connect(), "connect");
}

for (const [language, { extension, code, withoutDirect }] of Object.entries(LANGUAGES)) {
  describe(`the application in ${language}`, () => {
    let worker;
    before(async () => (worker = await startWorker(code, extension, 1)));
    after(async () => {
      await worker.stop("SIGKILL");
      await untilWorkers(cluster.nodes, 0);
    });

    describe("gives the whole answer once and in order", { concurrency: true }, () => {
      test("to a fast client, token by token", async (t) => {
        const stream = await startStream(t, worker);
        stream.openGate();
        await stream.assertWholeAnswer();
        assert.deepEqual(stream.printed, [...TOKENS, ""]);
      });

      test("to a slow client, for which the model pauses", async (t) => {
        // With polling, no buffer of the operating system hides that the client does not read.
        const stream = await startStream(t, worker, { transports: ["polling"] });
        const { transport } = stream.socket.io.engine;
        const polls = t.mock.method(transport, "doPoll", () => {});
        stream.openGate();
        await until("a poll that is held back", () => polls.mock.callCount() > 0);
        await until("100 tokens", () => stream.produced() >= 100);
        await until("a pause of the model", async () => stream.produced() === (await delay(500).then(stream.produced)));
        assert.ok(stream.produced() < TOKENS.length, "the model has not waited for the client");
        polls.mock.restore();
        transport.doPoll();
        await stream.assertWholeAnswer();
        assert.deepEqual(stream.printed, [...TOKENS, ""]);
      });

      for (const [when, count] of Object.entries({ "in the middle": 50, "after the last token": TOKENS.length })) {
        test(`to a client that reconnects ${when}`, async (t) => {
          const stream = await startStream(t, worker);
          await reconnectAt(stream, count);
          await stream.assertWholeAnswer();
          await until("the worker's log", () => stream.produced() >= TOKENS.length);
          assert.equal(stream.produced(), TOKENS.length);
        });
      }
    });

    test("finishes the answer during a deployment, and the client stays connected", async (t) => {
      const old = worker;
      const stream = await startStream(t, old);
      assert.notEqual(withoutDirect(code), code);
      worker = await startWorker(withoutDirect(code), extension, 2);
      old.child.kill("SIGTERM");
      stream.openGate();
      await stream.assertWholeAnswer();
      assert.deepEqual(stream.printed, [...TOKENS, ""]);
      assert.deepEqual(stream.disconnects, ["io client disconnect"]);
      await within("the end of the old worker", old.ended, () => old.output.slice(-400));
      await untilWorkers(cluster.nodes, 1);
    });

    test("without direct delivery, replays each token after a reconnect", async (t) => {
      const stream = await startStream(t, worker);
      await reconnectAt(stream, 50);
      await stream.assertWholeAnswer();
      assert.deepEqual(stream.printed, [...TOKENS, ""]);
    });
  });
}
