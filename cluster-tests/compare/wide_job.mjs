// A job of the wide table. The first line of its input describes the emits, and each further line asks for them.
// Without FLOTILLA_PUSH_URL, each way uses the Redis emitter.

import { once } from "node:events";
import { request } from "node:http";
import { createInterface } from "node:readline";
import { Emitter as RedisEmitter } from "@socket.io/redis-emitter";
import { createClient } from "redis";

const { FLOTILLA_PUSH_URL, REDIS_URL: url, WORKERS } = process.env;
const way = process.argv[2];
const redis = FLOTILLA_PUSH_URL ? undefined : await createClient({ url, commandOptions: { timeout: 0 } }).connect();
const emitter = redis ? new RedisEmitter(redis) : new (await import(`${WORKERS}/node/emitter.js`)).default.Emitter();

/** @type {(rooms: string[], payload: unknown) => Promise<void>} */
async function post(rooms, payload) {
  const emits = rooms.map((room) => ({ to: { rooms: [room] }, event: "msg", args: [payload] }));
  while (emits.length > 0) {
    const calls = emits.splice(0, 1000).map((emit) => ({ emit }));
    const [name, body] = rooms.length > 1 ? ["batch", { calls }] : ["emit", calls[0].emit];
    const call = request(`${FLOTILLA_PUSH_URL?.split(",")[0]}/v1/${name}`, { method: "POST" });
    const [response] = await once(call.end(JSON.stringify(body)), "response");
    if (response.statusCode !== 200) throw new Error(`status ${response.statusCode}`);
    await once(response.resume(), "end");
  }
}

let task;
for await (const line of createInterface(process.stdin)) {
  if (line) {
    task = JSON.parse(line);
    continue;
  }
  const others = Array.from({ length: task.emits - 1 }, (_, index) => `user ${index}`);
  if (way === "http" && !redis) await post([...others, task.room], task.payload);
  else {
    for (const room of others) (way === "volatile" ? emitter.volatile : emitter).to(room).emit("msg", task.payload);
    emitter.to(task.room).emit("msg", task.payload);
    await (redis ? redis.ping() : emitter.flush());
  }
  console.log();
}
