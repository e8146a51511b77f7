import type { SecureContextOptions } from "node:tls";

/** A user in a room with presence. */
export interface RoomMember {
  room: string;
  user: string;
  /** The session keys that `presence.keys` names, or `null` if they exceed 1 KiB. */
  info: Record<string, any> | null;
  /** RFC 3339. */
  since: string;
}

export interface EmitterOptions {
  /**
   * The `push.address` of one or more nodes, as `http://` or `https://` URLs. Default: `FLOTILLA_PUSH_URL`.
   * Without any URL, calls reach the process's own server while it listens, and otherwise throw.
   */
  url?: string | string[];
  /** One of the nodes' `push.keys`. Default: `FLOTILLA_PUSH_KEY`. */
  key?: string;
  /** For `https://`, such as `{ ca }`. Default: the file `FLOTILLA_TLS_CA`. */
  tls?: SecureContextOptions;
  /** Milliseconds for which a call is repeated. Default: `FLOTILLA_PUSH_TIMEOUT`, else 30000. */
  timeout?: number;
}

/** The reason with which a call rejects. */
export interface PushError extends Error {
  /** A code of the HTTP API, `Unreachable` or `BadAnswer`. */
  code: string;
  happened: "no" | "unknown";
  status?: number;
}

type Events = Record<string, any>;
type AnyEvents = Record<string, (...args: any[]) => void>;

/** A target. Its calls resolve when the cluster has committed them. */
export interface BroadcastOperator<EmitEvents extends Events = AnyEvents> {
  /** An empty array reaches nobody. */
  to(rooms: string | string[]): BroadcastOperator<EmitEvents>;
  in(rooms: string | string[]): BroadcastOperator<EmitEvents>;
  except(rooms: string | string[]): BroadcastOperator<EmitEvents>;
  /** Only the sockets whose session has each key of the filter, with a strictly equal value. */
  session(filter: Record<string, any>): BroadcastOperator<EmitEvents>;
  readonly volatile: BroadcastOperator<EmitEvents>;
  /** Has no effect. */
  compress(compress: boolean): BroadcastOperator<EmitEvents>;
  emit<Event extends keyof EmitEvents & string>(event: Event, ...args: Parameters<EmitEvents[Event]>): Promise<void>;
  /**
   * Emits, and resolves to the number of connected sockets that match. It resolves to `null` if the cluster already knew
   * the call's idempotency key, because it does not store the first attempt's count.
   */
  emitWithCount<Event extends keyof EmitEvents & string>(
    event: Event,
    ...args: Parameters<EmitEvents[Event]>
  ): Promise<number | null>;
  /** The users in the rooms of `to` or `in`, sorted by room and user. The rooms must be in `presence.rooms`. */
  members(): Promise<RoomMember[]>;
  /** For 5 minutes, the same call with the same key takes effect only once. Another call with that key fails. */
  idempotencyKey(key: string): BroadcastOperator<EmitEvents>;
  socketsJoin(rooms: string | string[]): Promise<void>;
  socketsLeave(rooms: string | string[]): Promise<void>;
  disconnectSockets(close?: boolean): Promise<void>;
  /** Makes the clients connect again, so that they show new tokens. */
  reconnectSockets(): Promise<void>;
}

export interface Emitter<EmitEvents extends Events = AnyEvents> extends BroadcastOperator<EmitEvents> {}

export class Emitter<EmitEvents extends Events = AnyEvents> {
  constructor(options?: EmitterOptions);
  /** The form of `@socket.io/redis-emitter`. The client and its options are ignored. */
  constructor(redisClient: { publish: Function }, redisOptions?: object, namespace?: string);

  readonly nsp: string;
  /** An emitter for another namespace. The calls of both keep one order. */
  of(namespace: string): Emitter<EmitEvents>;
  /** Ends the sockets of a user in all namespaces, and revokes the tokens that were issued for that user so far. */
  revoke(user: string | number): Promise<void>;
  /** The same for one login of the user, such as that of a phone. The nodes need `auth.claims.login`. */
  revokeLogin(user: string | number, login: string | number): Promise<void>;
  /** Throws, because the HTTP API reaches only clients. */
  serverSideEmit(...args: any[]): void;
  /** Resolves when all earlier calls have succeeded or failed. */
  flush(): Promise<void>;
}
