// An application in TypeScript. `package.test.mjs` compiles it as CommonJS and as an ES module.

import { Server, Socket, type ServerOptions } from "@flotilla/socket.io";
import type { Emitter } from "@flotilla/socket.io/emitter";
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
  void (socket.epoch satisfies number | undefined);
  socket.on("double", (number, ack) => ack(2 * number));
  // @ts-expect-error: the events keep their types
  socket.on("triple", () => undefined);
});

declare module "@flotilla/socket.io" {
  interface Session {
    team?: number;
  }
}

/** Only compiled. */
export async function useSessions(
  news: Server<{ news(text: string): void }>,
  emitter: Emitter<{ news(text: string): void }>,
) {
  news.on("connection", (socket) => socket.setSession({ team: (socket.session?.team ?? 0) + 1, old: undefined }));
  news.of("/").to("deck").session({ team: 7 }).volatile.emit("news", "ahoy");
  // @ts-expect-error: the keys keep their types
  news.session({ team: "7" });
  // @ts-expect-error: so do the events
  news.session({ team: 7 }).emit("news", 7);
  // @ts-expect-error: also those of an emitter
  await emitter.session({ team: 7 }).emit("news", 7);
  const [{ session }] = await news.of("/").session({ team: 7 }).fetchSockets();
  return session?.team satisfies number | undefined;
}

io.start().then(() => console.log("ready"));
