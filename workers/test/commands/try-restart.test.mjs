// `flotilla try` restarts its nodes for the first process of an application. The others may not have reached a node yet.

import assert from "node:assert/strict";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";
import { launch } from "../lib/launch.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const PYTHON_APP = `import flotilla_socketio; flotilla_socketio.install()
import logging, socketio, uvicorn
logging.basicConfig(level="INFO")
uvicorn.run(socketio.ASGIApp(socketio.AsyncServer(async_mode="asgi")), port=0)`;

for (const [language, command] of Object.entries({
  "Node.js": [process.execPath, "-e", 'new (require("@flotilla/socket.io").Server)().start()'],
  Python: ["python", "-c", PYTHON_APP],
})) {
  for (const isTrial of [true, false]) {
    test(`a ${language} worker whose first attempt gets 503 ${isTrial ? "is quiet in a trial" : "warns"}`, async (t) => {
      const folder = mkdtempSync(join(tmpdir(), "flotilla-try-"));
      t.after(() => rmSync(folder, { recursive: true, maxRetries: 5 }));
      let attempts = 0;
      const node = await scriptedNode(t, { verifyClient: (_request, decide) => decide(++attempts > 1, 503) });
      const app = launch(t, command, { FLOTILLA_URL: node.workersUrl, FLOTILLA_TRY_FOLDER: isTrial ? folder : "" });
      await node.link();
      await app.says(/linked to the node/);
      assert.equal(/no link/i.test(app.output), !isTrial, app.output);
    });
  }
}
