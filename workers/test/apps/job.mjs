// A job that was written for the Redis emitter. It awaits nothing.

import { Emitter } from "@flotilla/socket.io/emitter";

const emitter = new Emitter({ publish() {} }, { key: "socket.io" });
for (let number = 1; number <= 3; number++) emitter.emit("news", number);
if (process.env.EXIT) process.exit();
