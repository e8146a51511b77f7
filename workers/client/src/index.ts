// The entry point of the package: puts the connection, the rooms and the queues together.

import { createConnection } from "./connection.js";
import { createPublisher } from "./publisher.js";
import { createQueue } from "./queue.js";
import { createRoom, type SharedRoom } from "./rooms.js";
import type { AnyEvents, Client, ClientOptions, Events, PrivateRoomOptions, Shapes } from "./types.js";

export { ClientError } from "./errors.js";
export type {
  CancellableSending,
  Client,
  ClientOptions,
  ClientState,
  ClientStatus,
  Member,
  Presence,
  PresenceState,
  PrivateRoomOptions,
  Published,
  Room,
  RoomState,
  RoomStatus,
  Shapes,
} from "./types.js";

// With a union of both options, TypeScript would not infer the parameters of `token`.
/** Connects with tokens that name only the open rooms. */
export function connect<
  Listen extends Events = AnyEvents,
  Emit extends Events = AnyEvents,
  More extends Shapes = Shapes,
>(urls: string | readonly string[], options: PrivateRoomOptions): Client<Listen, Emit, More>;
/**
 * Connects to a balancer, or to one of several nodes. The path of an address is the namespace.
 *
 * In a page, the connection opens at once. Elsewhere it opens at the first use of the client. The hooks do not use the
 * client during server-side rendering, so a module can call `connect` when it is imported.
 */
export function connect<
  Listen extends Events = AnyEvents,
  Emit extends Events = AnyEvents,
  More extends Shapes = Shapes,
>(urls: string | readonly string[], options?: ClientOptions): Client<Listen, Emit, More>;
export function connect(urls: string | readonly string[], options: ClientOptions | PrivateRoomOptions = {}): Client {
  const addresses = [urls].flat();
  if (!addresses[0]) throw new TypeError("no address");

  const rooms = new Map<string, SharedRoom>();
  const openRooms = () =>
    [...rooms].filter(([, room]) => room.isOpen()).map(([name]) => `${name}`.replace(/^presence:/, ""));
  const connection = createConnection(addresses, options, openRooms, (change) => {
    for (const room of rooms.values()) room.onChange(change);
  });
  const { open, close } = connection;
  const publisher = createPublisher(connection);
  const send = createQueue(connection, () => Promise.all([...rooms.values()].map((room) => room.first)));
  // `socket.off(event)` does not remove this listener. An application's own `presence` can have any argument.
  connection.socket.onAny((event, value) => {
    if (event === "presence") rooms.get(`presence:${value?.room}`)?.onPresence(value);
    if (event === "flotilla:published") rooms.get(value.room)?.onPublished(value);
  });
  if (globalThis.document) open();

  function join(name: string) {
    const room = rooms.get(name) ?? createRoom(open(), publisher, name, () => rooms.delete(name));
    rooms.set(name, room);
    return room.join();
  }

  return {
    get socket() {
      return open().socket;
    },
    get status() {
      return open().status;
    },
    get reason() {
      return open().reason;
    },
    get epoch() {
      return open().epoch;
    },
    subscribe: (listener) => open().subscribe(listener),
    join,
    watch: (name) => join(`presence:${name}`),
    send(event, ...args) {
      open();
      return send(event, args);
    },
    refresh: () => open().refresh(),
    close,
  };
}
