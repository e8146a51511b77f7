// Everything that uses a private member of the official client.

import type { Socket } from "socket.io-client";

interface PrivateEngine {
  _maxPayload: number;
  writeBuffer: unknown[];
  transport: { ws?: { bufferedAmount: number } };
}

interface PrivateManager {
  uri: string;
  _readyState: string;
  /** Does not exist before the first reconnect. */
  _reconnecting?: boolean;
  cleanup(): void;
  reconnect(): void;
}

/** The decoder has no options with msgpack, or before socket.io-parser 4.2.6. */
interface PrivateDecoder {
  opts?: { maxAttachments?: number; maxPayloadElements?: number };
}

const engineOf = (socket: Socket) => socket.io.engine as unknown as PrivateEngine;

/** The members that this file needs, and that the installed version lacks. Call it after `socket.connect()`. */
export function missingNames(socket: Socket): string[] {
  return [
    ...["emitReserved", "nsp", "sendBuffer"].filter((name) => !(name in socket)),
    ...["uri", "encoder", "_readyState", "cleanup", "reconnect"].filter((name) => !(name in socket.io)),
    ...["_maxPayload", "writeBuffer"].filter((name) => !(name in socket.io.engine)),
  ];
}

/** Ends the pause before the next connection. `disconnect().connect()` would suppress the event `reconnect`. */
export function reconnectNow(socket: Socket): void {
  const manager = socket.io as unknown as PrivateManager;
  if (!manager._reconnecting || manager._readyState !== "closed") return;
  const longest = socket.io.reconnectionDelayMax();
  manager.cleanup();
  manager._reconnecting = false;
  socket.io.reconnectionDelayMax(0);
  manager.reconnect();
  socket.io.reconnectionDelayMax(longest);
}

/** Takes effect at the next connection. */
export function setAddress(socket: Socket, url: string): void {
  (socket.io as unknown as PrivateManager).uri = url;
}

/** Listens to `connect` and its like, before the application does. `socket.off(event)` does not remove the listeners. */
export function observe(socket: Socket, listeners: Record<string, (argument: never) => void>): void {
  const target = socket as unknown as { emitReserved(event: string, ...args: never[]): unknown };
  const { emitReserved } = target;
  target.emitReserved = (event, ...args) => {
    listeners[event]?.(args[0]!);
    return emitReserved.call(socket, event, ...args);
  };
}

/** After a missed ping, `emit` would keep the event for the next socket, which may be another user's. */
export function emitUnbuffered(socket: Socket, event: string, ...args: unknown[]): void {
  const { length } = socket.sendBuffer;
  socket.emit(event, ...args);
  socket.sendBuffer.length = length;
}

/** Whether more than this many packets or bytes wait to be written to the network. */
export function hasBacklog(socket: Socket, packets: number, bytes: number): boolean {
  const { writeBuffer, transport } = engineOf(socket);
  return writeBuffer.length > packets || (transport.ws?.bufferedAmount ?? 0) > bytes;
}

/**
 * Whether the node would close the connection because of an event's size. Throws if the event cannot be encoded.
 * The node does not announce its limits on attachments and elements, so those of the client's own parser count.
 */
export function isTooLarge(socket: Socket, data: unknown[]): boolean {
  // The long id leaves room for the real id, and for the packet type of Engine.IO.
  const parts: (string & ArrayBuffer)[] = socket.io["encoder"].encode({ type: 2, nsp: socket["nsp"], id: 1e9, data });
  const decoder: PrivateDecoder | undefined = socket.io["decoder"];
  const { maxAttachments = 10, maxPayloadElements = 100 } = decoder?.opts ?? {};
  return (
    parts.length > 1 + maxAttachments ||
    data.length > maxPayloadElements ||
    parts.some((part) => (part.byteLength ?? new Blob([part]).size) > engineOf(socket)._maxPayload)
  );
}
