import type { SecureContextOptions } from "node:tls";

export * from "socket.io";

export interface FlotillaOptions {
  /** The `gateway.address` of one or more nodes, as `ws://` or `wss://` URLs. Default: `FLOTILLA_URL`. */
  url?: string | string[];
  /** One of the nodes' `gateway.keys`. Default: `FLOTILLA_KEY`. */
  key?: string;
  /** All workers of a cluster must have the same name here. Default: `FLOTILLA_APPLICATION`. */
  application?: string;
  /** Where the application's port passes clients on to. Default: `FLOTILLA_CLIENT_URL`, else the linked node. */
  clientUrl?: string;
  /** The name of this worker in the node's log. Default: `FLOTILLA_WORKER_NAME`, else host name and pid. */
  name?: string;
  /** Where standbys reach the HTTP port of this worker. Default: `FLOTILLA_WORKER_URL`, else the address on which it listens. */
  workerUrl?: string;
  /** A standby answers requests itself if their path begins with one of these. Default: `FLOTILLA_LOCAL_PATHS`. */
  localPaths?: string[];
  /** For `wss://`, such as `{ ca }`. Default: the file `FLOTILLA_TLS_CA`. */
  tls?: SecureContextOptions;
  /**
   * Whether the clients of a worker that ends stay connected, or connect again.
   * Default: `FLOTILLA_HANDOVER`, else `"reconnect"`.
   */
  handover?: "seamless" | "reconnect";
  /** Milliseconds that running handlers get when the worker stops. Default: `FLOTILLA_WORKER_DRAIN_TIMEOUT`, else 5000. */
  drainTimeout?: number;
}

/** The JSON object that the cluster keeps for a client. Augment this interface to give your keys types. */
export interface Session {
  [key: string]: any;
}

/** A user in a room with presence. */
export interface RoomMember {
  room: string;
  user: string;
  /** The session keys that `presence.keys` names, or `null` if they exceed 1 KiB. */
  info: Partial<Session> | null;
  /** RFC 3339. */
  since: string;
}

/** A change of the members. Ignore the types that later versions add. */
export interface PresenceEvent {
  /** Grows from each event to the next, with gaps. */
  seq: number;
  /** After `reset`, forget all members. A `joined` for each present one follows. */
  type: "joined" | "left" | "reset";
  /** This field and the next two are empty in a `reset`. */
  namespace: string;
  room: string;
  user: string;
  /** RFC 3339. For `left`: when the last socket went, before the grace period. */
  at: string;
}

// The classes keep the types of Socket.IO, so that they fit wherever a library or `socket.nsp.server` names those.
declare module "socket.io" {
  interface ServerOptions {
    /** `false` keeps this server out of the cluster. */
    flotilla?: FlotillaOptions | false;
  }

  interface Socket {
    /**
     * With `gateway.placement`: a number that grows with each move of this client's key to a worker. A database can
     * refuse the late writes of an earlier worker by it. It is `undefined` without a key.
     */
    epoch?: number;
    /** Read it here, and change it with `setSession`. It is `undefined` while it has no key. */
    session?: Readonly<Session>;
    /** Sets these keys, and keeps the others. `undefined` removes a key. Later emits see the change. */
    setSession(values: Partial<Session>): void;
  }

  interface RemoteSocket<EmitEvents, SocketData> {
    readonly session?: Readonly<Session>;
  }

  interface BroadcastOperator<EmitEvents, SocketData> {
    /** Only the sockets whose session has each key of the filter, with a strictly equal value. */
    session(filter: Partial<Session>): this;

    /** The emit skips the log: it is faster, but a recovery does not replay it. */
    direct: this;

    /**
     * The users in these rooms, on all nodes, sorted by room and user. A failure has a `code`. That is `BadTarget` for a
     * room outside `presence.rooms`, for no room, and after `socket.to`, `except`, `session` or `local`.
     */
    members(): Promise<RoomMember[]>;
  }

  interface Namespace {
    /** Only the sockets whose session has each key of the filter, with a strictly equal value. */
    session(filter: Partial<Session>): ReturnType<this["to"]>;
  }

  interface Server {
    /** Only the sockets whose session has each key of the filter, with a strictly equal value. */
    session(filter: Partial<Session>): ReturnType<this["to"]>;

    /**
     * Registers the handler that hears who has joined and left the rooms with presence, and replaces an earlier one. It
     * needs `presence.notify = "application"` on the nodes. The cluster repeats a batch until the handler resolves within
     * `webhook.timeout`. So store the last `seq` together with the changes, and skip the events up to it.
     */
    onPresence(handler: (events: PresenceEvent[]) => unknown): this;

    /**
     * Resolves when this worker's earlier joins and leaves have taken effect on all nodes. Await it before you make
     * another worker emit to the room. The HTTP API and emitters do not need it.
     * It never rejects: in an outage, it resolves after at most 30 s, with a warning.
     */
    confirmRooms(): Promise<void>;

    /**
     * False for a standby of the placement `single`, and for a worker without a link. Without a cluster, it is true.
     * It changes while the process runs, so ask each time.
     */
    isActive(): boolean;

    /**
     * Begins to take clients, and resolves when the first link stands. Rejects if the nodes refuse the worker.
     * A server with an HTTP server starts by itself when that listens.
     */
    start(): Promise<void>;

    /** Hands the clients over to other workers, and closes the HTTP server. */
    close(callback?: (error?: Error) => void): Promise<void>;
  }
}
