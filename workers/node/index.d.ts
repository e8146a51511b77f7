import type { SecureContextOptions } from "node:tls";
import { Server as BaseServer, ServerOptions as BaseOptions } from "socket.io";

export * from "socket.io";

export interface FlotillaOptions {
  /** The `gateway.address` of one or more nodes, as `ws://` or `wss://` URLs. Default: `FLOTILLA_URL`. */
  url?: string | string[];
  /** One of the nodes' `gateway.keys`. Default: `FLOTILLA_KEY`. */
  key?: string;
  /** Where the application's port passes clients on to. Default: `FLOTILLA_CLIENT_URL`, else the linked node. */
  clientUrl?: string;
  /** The name of this worker in the node's log. Default: host name and pid. */
  name?: string;
  /** For `wss://`, such as `{ ca }`. */
  tls?: SecureContextOptions;
  /** Whether the clients of a worker that ends stay connected, or connect again. Default: `"seamless"`. */
  handover?: "seamless" | "reconnect";
  /** Milliseconds that running handlers get when the worker stops. Default: 5000. */
  drainTimeout?: number;
}

export interface ServerOptions extends BaseOptions {
  flotilla: FlotillaOptions;
}

type Events = Record<string, any>;
type AnyEvents = Record<string, (...args: any[]) => void>;

export class Server<
  ListenEvents extends Events = AnyEvents,
  EmitEvents extends Events = ListenEvents,
  ServerSideEvents extends Events = AnyEvents,
  SocketData = any,
> extends BaseServer<ListenEvents, EmitEvents, ServerSideEvents, SocketData> {
  constructor(options?: Partial<ServerOptions>);
  constructor(target?: Parameters<BaseServer["attach"]>[0], options?: Partial<ServerOptions>);

  /**
   * Begins to take clients, and resolves when the first link stands. Rejects if a node refuses the key.
   * A server with an HTTP server starts by itself when that listens.
   */
  start(): Promise<void>;

  /** Hands the clients over to other workers, and closes the HTTP server. */
  close(callback?: (error?: Error) => void): Promise<void>;
}
