// The `json` module and the `serializer` of a Python application run, or its worker exits.

import assert from "node:assert/strict";
import { describe, test } from "node:test";
import { ask, connect, open, next } from "../lib/clients.mjs";
import { startCluster, within } from "../lib/cluster.mjs";
import { launch } from "../lib/launch.mjs";
import { connectFrame } from "../lib/scripted-server.mjs";
import { scriptedNode } from "../lib/scripted.mjs";

const program = (options) => `
import datetime, json, types, socketio, uvicorn
from socketio.msgpack_packet import MsgPackPacket
USER = {"name": "ann", "hash": "secret"}
def hide(value):
    return {key: item for key, item in value.items() if key != "hash"}
def dumps(value, **options):
    return json.dumps(json.loads(json.dumps(value), object_hook=hide), **options)
def loads(text):
    return json.loads(text.replace("getUser", "get_user"))
class Hiding(socketio.packet.Packet):
    def __init__(self, packet_type=2, data=None, **options):
        super().__init__(packet_type, json.loads(dumps(data)), **options)
class Scanless(socketio.packet.Packet):
    uses_binary_events = False
    @classmethod
    def reconstruct_binary(cls, data, attachments):
        return super().reconstruct_binary(data, [list(attachment) for attachment in attachments])
class Selective(socketio.packet.Packet):
    @classmethod
    def data_is_binary(cls, data):
        return isinstance(data, list) and data[:1] == ["file"]
class Writing(socketio.packet.Packet):
    @classmethod
    def deconstruct_binary(cls, data):
        return data, []
sio = socketio.AsyncServer(async_mode="asgi", ${options})
@sio.event
def connect(sid, environ, auth):
    if auth:
        raise socketio.exceptions.ConnectionRefusedError("banned", USER)
sio.on("get_user", lambda sid: USER)
sio.on("day", lambda sid: (datetime.date(2020, 1, 2), USER))
sio.on("echo", lambda sid, *args: args)
sio.on("bytes", lambda sid, name: (name, b"\\x01\\x02"))
uvicorn.run(socketio.ASGIApp(sio), port=0)`;

const command = (options) => [
  "python",
  "-c",
  `import flotilla_socketio; flotilla_socketio.install()${program(options)}`,
];
const HIDING = "json=types.SimpleNamespace(dumps=dumps, loads=loads)";

describe("a Python server", { concurrency: 2 }, () => {
  test("runs its json module for event names and refusals, as python-socketio does", async (t) => {
    const control = launch(t, ["python", "-c", program(HIDING)]);
    const cluster = await startCluster(t, 1);
    await launch(t, command(HIDING), {}, cluster).says(/linked to the node/);
    for (const url of [await control.url(), cluster.nodes[0].url]) {
      const refusal = await next(open(t, url, { auth: { isBanned: true } }), "connect_error");
      assert.deepEqual([refusal.message, refusal.data], ["banned", { name: "ann" }]);
      assert.deepEqual(await ask(await connect(t, url), "getUser"), { name: "ann" });
    }
  });

  const WITH_HEX =
    "json=types.SimpleNamespace(dumps=lambda it, **_: json.dumps(it, default=bytes.hex), loads=json.loads)";
  const BYTES = Buffer.from([1, 2]);
  for (const [serializer, echoed, file] of [
    ["Scanless", [1, 2], "0102"],
    ["Selective", "0102", BYTES],
  ]) {
    test(`lets the packet class ${serializer} find and restore bytes, as python-socketio does`, async (t) => {
      const options = `serializer=${serializer}, ${WITH_HEX}`;
      const control = launch(t, ["python", "-c", program(options)]);
      const cluster = await startCluster(t, 1);
      await launch(t, command(options), {}, cluster).says(/linked to the node/);
      for (const url of [await control.url(), cluster.nodes[0].url]) {
        const client = await connect(t, url);
        const secondValue = (name) =>
          within("an ack", new Promise((resolve) => client.emit("bytes", name, (_name, value) => resolve(value))));
        assert.deepEqual(await ask(client, "echo", { update: BYTES }), { update: echoed });
        assert.deepEqual([await secondValue("file"), await secondValue("text")], [file, "0102"]);
      }
    });
  }

  const WITH_DEFAULT = "serializer=MsgPackPacket.configure(dumps_default=str)";
  for (const [options, event, expected] of [
    [WITH_DEFAULT, "day", ["2020-01-02", { name: "ann", hash: "secret" }]],
    [`${WITH_DEFAULT}, ${HIDING}`, "day", ["2020-01-02", { name: "ann" }]],
    [`serializer="msgpack", ${HIDING}`, "getUser", [{ name: "ann" }]],
  ]) {
    test(`converts arguments with ${options}`, async (t) => {
      const node = await scriptedNode(t);
      launch(t, command(options), { FLOTILLA_URL: node.workersUrl });
      const link = await node.link({}, connectFrame(1));
      await link.take("accept");
      link.send(["event", 1, [event], 0, 1]);
      assert.deepEqual((await link.take("ack"))[2], expected);
    });
  }

  for (const [options, message] of [
    ["serializer=Hiding", /serializer Hiding has its own __init__.*json option/],
    ["serializer=Writing", /has its own deconstruct_binary/],
    ["serializer=MsgPackPacket.configure(ext_hook=print)", /has its own ext_hook/],
    ["json=types.SimpleNamespace(dumps=lambda value, **_: repr(value), loads=loads)", /does not write JSON/],
  ]) {
    test(`exits with ${options}`, async (t) => {
      const app = launch(t, command(options), { FLOTILLA_URL: (await scriptedNode(t)).workersUrl });
      assert.equal(await within("the exit", app.ended, () => app.output), 3);
      assert.match(app.output, message);
    });
  }
});
