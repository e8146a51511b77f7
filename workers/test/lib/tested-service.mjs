// The files of a small service and of its tests, for each test runner that `flotilla try` supports.
//
// Each of two test files starts two servers in turn. It checks their presence, starts a job, and prints its node's URL.

import assert from "node:assert/strict";

const SETTINGS = { "flotilla/settings.toml": '[presence]\nrooms = ["lobby"]\nkeys = ["name"]\n' };

const SERVER = `
const { createServer } = require("node:http");
const { Server } = require("socket.io");

exports.start = (options) => {
  const http = createServer();
  const io = new Server(http, options);
  io.on("connection", (socket) => {
    socket.setSession({ user: socket.handshake.auth.user, name: "Ann", secret: 1 });
    socket.join("lobby");
  });
  return new Promise((resolve) => http.listen(0, "127.0.0.1", () => resolve({ io, port: http.address().port })));
};`;

const JOB = `
const { Emitter } = require("@flotilla/socket.io/emitter");
new Emitter().to("lobby").emit("news", process.argv[2]);
process.exit(0);`;

/**
 * The runners' default timeout of 5 s is too short for a loaded machine. Jest takes it as the last argument.
 * @type {(name: string, isJest: boolean) => string}
 */
const javaScriptTests = (name, isJest) => `
for (const user of ["${name}1", "${name}2"]) {
  test(user + " is the only member, and gets the news of a job", ${isJest ? "" : "{ timeout: 60_000 },"} async () => {
    const { io, port } = await start(${name === "b" ? "{ connectionStateRecovery: {} }" : ""});
    const socket = connect("http://127.0.0.1:" + port, { auth: { user }, reconnection: false });
    try {
      await new Promise((resolve, reject) => socket.on("connect", resolve).on("connect_error", reject));
      let members = [];
      while (members.length === 0) members = await io.in("lobby").members();
      assert.equal(JSON.stringify(members.map((it) => [it.user, it.info])), JSON.stringify([[user, { name: "Ann" }]]));
      const news = new Promise((resolve) => socket.once("news", resolve));
      await promisify(execFile)(process.execPath, ["job.cjs", user]);
      assert.equal(await news, user);
      process.stdout.write("node of ${name}: " + process.env.FLOTILLA_URL + "\\n");
    } finally {
      socket.close();
      await io.close();
    }
  }${isJest ? ", 60_000" : ""});
}`;

const IMPORTS = {
  assert: "node:assert/strict",
  "{ execFile }": "node:child_process",
  "{ promisify }": "node:util",
  "{ io as connect }": "socket.io-client",
  "{ start }": "./server.cjs",
};

/** @param {"node:test" | "vitest" | "jest"} runner */
export function javaScriptService(runner) {
  const isJest = runner === "jest";
  const header = isJest
    ? Object.entries(IMPORTS).map(([names, from]) => `const ${names.replace(" as", ":")} = require("${from}");`)
    : Object.entries({ ...IMPORTS, "{ test }": runner }).map(([names, from]) => `import ${names} from "${from}";`);
  const files = ["a", "b"].map((name) => {
    return [`${name}.test.${isJest ? "js" : "mjs"}`, header.join("\n") + javaScriptTests(name, isJest)];
  });
  return { ...SETTINGS, "server.cjs": SERVER, "job.cjs": JOB, ...Object.fromEntries(files) };
}

const PYTHON_SERVER = `
import os
import socketio

os.environ["FLOTILLA_SESSION_KEYS"] = "user,name"
sio = socketio.AsyncServer(async_mode="asgi")
app = socketio.ASGIApp(sio)

@sio.event
async def connect(sid, environ, auth):
    await sio.save_session(sid, {"user": auth["user"], "name": "Ann", "secret": 1})
    await sio.enter_room(sid, "lobby")
`;

const CONFTEST = `
import socket, threading, time
import pytest, uvicorn
from main import app

@pytest.fixture
def port():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = uvicorn.Server(uvicorn.Config(app, log_level="warning"))
        thread = threading.Thread(target=server.run, args=([listener],))
        thread.start()
        while not server.started:
            time.sleep(0.01)
        yield listener.getsockname()[1]
        server.should_exit = True
        thread.join()
`;

/** @param {string} name */
const pythonTests = (name) => `
import json, os, subprocess, sys, warnings
import pytest
from websockets.sync.client import connect
from flotilla_worker import Emitter

@pytest.mark.parametrize("user", ["${name}1", "${name}2"])
def test_user_is_the_only_member_and_gets_the_news_of_a_job(port, user):
    with connect(f"ws://127.0.0.1:{port}/socket.io/?EIO=4&transport=websocket") as client:
        client.recv()
        client.send("40" + json.dumps({"user": user}))
        assert client.recv().startswith("40")
        while not (members := Emitter().members("lobby")):
            pass
        assert [(it["user"], it["info"]) for it in members] == [(user, {"name": "Ann"})]
        job = f"from flotilla_worker import Emitter; Emitter().emit('news', '{user}', to='lobby')"
        subprocess.run([sys.executable, "-c", job], check=True)
        assert client.recv() == f'42["news","{user}"]'
        # pytest shows the warnings of its parallel workers, but not their output.
        warnings.warn(f"node of ${name}: {os.environ['FLOTILLA_URL']}")
`;

export const PYTHON_SERVICE = {
  ...SETTINGS,
  "main.py": PYTHON_SERVER,
  "conftest.py": CONFTEST,
  "test_a.py": pythonTests("a"),
  "test_b.py": pythonTests("b"),
};

/**
 * Checks that both files have run, and returns how many nodes they have used.
 * @param {string} output of the runner
 */
export function countNodes(output) {
  const uses = [...output.matchAll(/node of ([ab]): (ws:\S+)/g)];
  assert.deepEqual(new Set(uses.map(([, file]) => file)), new Set("ab"), output);
  return new Set(uses.map(([, , url]) => url)).size;
}
