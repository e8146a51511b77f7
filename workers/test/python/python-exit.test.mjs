// What becomes of the calls of a Python process between its handover and its exit. The node is scripted.

import assert from "node:assert/strict";
import { once } from "node:events";
import { describe, test } from "node:test";
import { until, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const SCRIPT = "python last_calls.py";
const UVICORN = "uvicorn --port 0 last_calls:app";
const CALLS = ["emit", "send", "disconnect", "sockets_leave", "sockets_disconnect"];
const isToken = (frame) => JSON.stringify(frame).includes('"token"');

describe("after SIGTERM", { concurrency: 2 }, () => {
  for (const [command, KIND, obstacle] of [
    [UVICORN, "asgi"],
    ["hypercorn -b 127.0.0.1:0 last_calls:app", "asgi"],
    [SCRIPT, "threading"],
    [SCRIPT, "gevent"],
    [SCRIPT, "worker"],
    [UVICORN, "asgi", { placement: "query" }],
    [SCRIPT, "threading", { placement: "query" }],
  ]) {
    const outcome = obstacle ? `warns once with ${JSON.stringify(obstacle)}` : "is heard, and spares its clients";
    test(`${command} (${KIND}) ${outcome}`, async (t) => {
      const node = await scriptedNode(t);
      const app = launch(t, command, { KIND, FLOTILLA_URL: node.workersUrl });
      const link = await node.link(obstacle, connectFrame(1));
      link.ws.on("message", (message) => {
        for (const [kind, , , , , ask] of JSON.parse(message).filter(Array.isArray))
          if (kind.startsWith("sockets_") && ask) link.send(["answered", ask, true]);
      });
      await link.take("accept");
      link.send(["event", 1, ["stream"], 0, 0]);
      await until("a stream", () => link.frames.filter(isToken).length > 1);
      process.kill(app.pid, "SIGTERM");
      await within("the exit", Promise.all([app.ended, once(link.ws, "close")]), () => app.output);

      const calls = link.frames.filter((frame) => CALLS.includes(frame[0]) && !isToken(frame)).map(([kind]) => kind);
      assert.deepEqual(calls, obstacle ? [] : ["sockets_leave", "sockets_disconnect", "emit"], app.output);
      assert.equal(app.output.split("is lost, because this worker has stopped").length - 1, obstacle ? 1 : 0);
      assert.equal(app.output.split("disconnects only the sockets").length - 1, KIND === "worker" ? 1 : 0);
      assert.doesNotMatch(app.output, /Traceback|may not have taken effect|background tasks/);
    });
  }
});
