// An application in TypeScript. `package.test.mjs` compiles it as CommonJS and as an ES module.

import { Server, Socket, type ServerOptions } from "@flotilla/socket.io";
import type { Server as OfficialServer } from "socket.io";

interface Events {
  double(number: number, ack: (result: number) => void): void;
}

const options: Partial<ServerOptions> = { serveClient: false, flotilla: { handover: "seamless" } };
const io = new Server<Events>(options);
export const official: OfficialServer<Events> = io;

io.on("connection", (socket) => {
  if (!(socket instanceof Socket)) throw new Error("there are two copies of socket.io");
  const own: Server<Events> = socket.nsp.server;
  if (own !== io) throw new Error("the socket has another server");
  socket.on("double", (number, ack) => ack(2 * number));
  // @ts-expect-error: the events keep their types
  socket.on("triple", () => undefined);
});

io.start().then(() => console.log("ready"));
