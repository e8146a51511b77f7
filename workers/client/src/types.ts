// The public types.

import type { ManagerOptions, Socket } from "socket.io-client";
import type { ClientError } from "./errors.js";

/** Maps the names of events to types. As in the official client, `any` lets an interface satisfy this type. */
// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type Events = Record<string, any>;

// eslint-disable-next-line @typescript-eslint/no-explicit-any
export type AnyEvents = Record<string, (...args: any[]) => void>;

/** The parameters of an event, without its ack. None is optional, because the id would take its place. */
type Arguments<Event> = Event extends (...args: infer All) => unknown
  ? Required<All> extends [...infer Rest, (...ack: never[]) => unknown]
    ? Rest
    : Required<All>
  : never;

/** The first argument of an event's ack. */
type Result<Event> = Event extends (...args: infer All) => unknown
  ? Required<All> extends [...unknown[], (result: infer First, ...rest: never[]) => unknown]
    ? First
    : unknown
  : never;

/** These options of the official client would undo the retries of this package. */
type OwnedOption =
  "ackTimeout" | "autoConnect" | "forceNew" | "multiplex" | "reconnection" | "reconnectionAttempts" | "retries";

export interface ClientOptions {
  /**
   * Returns a new token for each connection and each refresh, or `null` if the user has logged out.
   * After an exception, the client calls the function again. `signal` aborts after 10 s, and when the connection ends.
   */
  token?: (signal: AbortSignal) => string | null | Promise<string | null>;
  /** See `PrivateRoomOptions`. */
  privateRooms?: false;
  /** Receives the failures that no promise reports, except lost connections. The default is `console.warn`. */
  onError?: (error: ClientError) => void;
  /** How many milliseconds an attempt waits for its ack. Must exceed `webhook.timeout`. The default is 12,000. */
  ackTimeout?: number;
  /** Whether the client leaves a silent node while it waits for an ack. On, unless the node reports workers. */
  probe?: boolean;
  /** Options of the official client, such as `path` and `transports`. The client sends `auth` beside the token. */
  socket?: Omit<Partial<ManagerOptions>, OwnedOption> & { auth?: Record<string, unknown> };
}

export interface PrivateRoomOptions extends Omit<ClientOptions, "token" | "privateRooms"> {
  /** Tells `token` which rooms the page wants, and fetches a new token if a node forbids a room that the page opens. */
  privateRooms: true;
  /**
   * As in `ClientOptions`. `rooms` is sorted, and has no prefix `presence:`. Your backend checks each name, and puts
   * the allowed ones into `may_join`, with and without that prefix. Later versions can add keys to `request`.
   */
  token: (signal: AbortSignal, request: { rooms: string[] }) => string | null | Promise<string | null>;
}

/** `ended` is final. */
export type ClientStatus = "connecting" | "connected" | "ended";

export interface ClientState {
  readonly status: ClientStatus;
  /** Why the client has ended, or the last failure while it is connecting. */
  readonly reason: ClientError | undefined;
  /** 0 before the first connection. Grows with each new socket, which has missed the events for its user's room. */
  readonly epoch: number;
}

/** Further types of an application. Later versions can add optional keys. */
export interface Shapes {
  /** Maps the events between clients to the types of their data. */
  published?: Events;
  /** The session keys that others see. */
  info?: object;
}

type Shape<More, Key extends keyof Shapes> = More extends Record<Key, infer Given> ? Given : Record<string, unknown>;
export type PublishedEvents<More> = Shape<More, "published">;
export type Info<More> = Readonly<Shape<More, "info">> | null;

/**
 * `Listen` has the events of the server, and `Emit` those of the client, without the id that `send` appends.
 */
export interface Client<
  Listen extends Events = AnyEvents,
  Emit extends Events = AnyEvents,
  More extends Shapes = Shapes,
> extends ClientState {
  /** The official socket. Its `emit` appends no id, and does not retry. */
  readonly socket: Socket<Listen, Emit>;
  /** Calls `listener` after a change of `status` or `reason`. Returns a function that removes the listener. */
  subscribe(listener: () => void): () => void;
  /** Keeps the socket in a room, until each caller has called `leave`. */
  join(room: string): Room<More>;
  /** Keeps the list of a room's members up to date. Watching does not make the user a member. */
  watch(room: string): Presence<More>;
  /**
   * Emits an event with a random id as its last argument, after all earlier events of `send`, and retries for up to
   * four minutes. Resolves to the first argument of the ack. Rejects with a `ClientError`.
   */
  send<Name extends keyof Emit & string>(
    event: Name,
    ...args: Arguments<Emit[Name]>
  ): CancellableSending<Result<Emit[Name]>>;
  /** Fetches a new token now, for example because the user's permissions have changed. */
  refresh(): void;
  /** Ends the client, and rejects the events that wait. */
  close(): void;
}

export interface CancellableSending<Value> extends Promise<Value> {
  /** The id that the backend receives. */
  readonly id: string;
  /** Stops the retries, lets later events go, and rejects with `Cancelled`. Does nothing to a settled promise. */
  cancel(): void;
}

/** A room is also `joining` while the client is offline, and `left` once the client has ended. */
export type RoomStatus = "joining" | "joined" | "refused" | "left";

export interface RoomState {
  readonly status: RoomStatus;
  /** Why the room was refused. The client tries again with its next token. */
  readonly reason: ClientError | undefined;
  /** 0 before the first join. Grows with each join before which events may have been missed: load your data then. */
  readonly epoch: number;
}

export interface Room<More extends Shapes = Shapes> extends RoomState {
  /** Calls `listener` after each change of the room's state. Returns a function that removes the listener. */
  subscribe(listener: () => void): () => void;
  /**
   * Sends an event to the other sockets in the room, at most once. Drops the event unless the room is `joined`.
   * Under the rate limit or congestion, only the newest value of each event waits, and different events can swap.
   */
  publish<Name extends keyof PublishedEvents<More> & string>(
    event: Name,
    ...data: PublishedData<PublishedEvents<More>[Name]>
  ): void;
  /** Listens to an event that other clients publish in the room. Returns a function that removes the listener. */
  onPublished<Name extends keyof PublishedEvents<More> & string>(
    event: Name,
    listener: (message: Published<PublishedEvents<More>[Name], More>) => void,
  ): () => void;
  /** Gives up this reference to the room, and removes its listeners. */
  leave(): void;
}

type PublishedData<Data> = undefined extends Data ? [data?: Data] : [data: Data];

export interface Published<Data = unknown, More extends Shapes = Shapes> {
  /** Comes from another client, and nobody has validated it. */
  readonly data: Data;
  /** The sender's user, or `null` if the sender has none. The node fills in this field and the following ones. */
  readonly user: string | null;
  /** The sender's socket id, or `null` for a client of Socket.IO 2. */
  readonly socket: string | null;
  /** The keys of the sender's session that `publish.keys` lists, or `null` if they exceed 1 KiB. */
  readonly info: Info<More>;
}

export interface Member<More extends Shapes = Shapes> {
  readonly user: string;
  /** The keys of the user's session that `presence.keys` lists. */
  readonly info: Info<More>;
}

export interface PresenceState<More extends Shapes = Shapes> extends Omit<RoomState, "epoch"> {
  /** The number of users, also in a large room. */
  readonly count: number;
  /** `null` until the list has arrived, and for a large room. While the client is offline, the last list stays. */
  readonly members: readonly Member<More>[] | null;
}

export interface Presence<More extends Shapes = Shapes> extends PresenceState<More> {
  /** Calls `listener` after each change of the list or its state. Returns a function that removes the listener. */
  subscribe(listener: () => void): () => void;
  /** Gives up this reference to the list, and removes its listeners. */
  leave(): void;
}
