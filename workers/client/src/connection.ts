// Keeps the official socket connected with a valid token, and holds the client's status.
// The modules use closures and no classes, because a minifier shortens variables but not properties.

import { io, type Socket } from "socket.io-client";
import { readAck, type Outcome } from "./acks.js";
import { badEvent, ClientError } from "./errors.js";
import { listen, notify, type Listeners } from "./listeners.js";
import { emitUnbuffered, hasBacklog, isTooLarge, missingNames, observe, reconnectNow, setAddress } from "./official.js";
import { backoff, sleep } from "./timing.js";
import { ALL_ROOMS, askForToken, lostRooms, readClaims, type Claims } from "./tokens.js";
import type { ClientOptions, ClientStatus, PrivateRoomOptions } from "./types.js";

const TOKEN_EVENT = "flotilla:token";
const PROBE_AFTER_MS = 3000;
const PROBE_TIMEOUT_MS = 5000;
const DAY_MS = 86_400_000;
/** The official client gives up after these refusals. */
const TEMPORARY_REFUSALS = ["TokenExpired", "TokenRevoked"];
/** How often the client replaces a first token that is no JWT, such as a maintenance page. */
const FIRST_TOKEN_RETRIES = 5;
/** Rooms that the page has left make no token grow beyond this many rooms, because its size is limited. */
const MAX_KEPT_ROOMS = 50;

interface TokenAck {
  expires_in?: number;
  user?: string;
  workers?: boolean;
}

/**
 * What the rooms must react to. A `socket` is new, and in none of the rooms that the last one joined.
 * A list means that a node has accepted a new token. It has the names and prefixes of the rooms that may be lost.
 */
export type Change = "status" | "socket" | string[];

export interface Connection {
  readonly socket: Socket;
  status: ClientStatus;
  reason: ClientError | undefined;
  /** The number of sockets so far. */
  epoch: number;
  /** Aborts at the next change of `status`. */
  signal: AbortSignal;
  /** The number of the token that a node has accepted last. Each call of the token function has the next number. */
  accepted: number;
  /** The number of the first token that will know of a room that is opened now. 0 without `privateRooms`. */
  nextToken(): number;
  /** Fetches the token `needed` if necessary. Returns whether a newer token than `used` has arrived or is wanted. */
  expectToken(needed: number, used: number): boolean;
  /** Opens the first connection. Later calls do nothing. */
  open(): Connection;
  subscribe(listener: () => void): () => void;
  refresh(): void;
  close(): void;
  report(error: ClientError): void;
  /** Makes one attempt, and never rejects. */
  request(event: string, args: unknown[]): Promise<Outcome>;
  /** Waits before a retry, but not beyond `signal`. Reports the second failure, so that a mistake does not stay hidden. */
  pause(failures: number, error: ClientError, signal: AbortSignal): Promise<void>;
}

export function createConnection(
  urls: string[],
  options: ClientOptions | PrivateRoomOptions,
  openRooms: () => string[],
  onChange: (change: Change) => void,
) {
  const listeners: Listeners = new Set();
  const ended = new AbortController();
  /** Aborts when the current Engine.IO connection ends. */
  let engine = new AbortController();
  let statusChange = new AbortController();
  /** Aborts when the browser reports that its network is back. */
  let online = new AbortController();
  let address = Math.floor(Math.random() * urls.length);
  let isOpen = false;
  let sockets = 0;
  let isProbing = false;
  let probeTimeout = PROBE_TIMEOUT_MS;

  /** The newest token. Presenting an older one could restore its permissions. */
  let token: string | undefined;
  let claims: Claims | undefined;
  /** What `token` lacks of the last token that a node has accepted. Undefined if it is that token. */
  let lost: string[] | undefined;
  /** The rooms for which `token` was fetched. */
  let tokenRooms: string[] = [];
  /** The rooms of each token that the socket may hold. */
  let heldRooms: string[] = [];
  let tokenCalls = 0;
  /** The number of the first token after the last `refresh`. */
  let refreshedToken = 0;
  let firstTokenRetries = 0;
  /** Aborts when the application or a room needs a newer token. */
  let outdated = new AbortController();
  /** Counts each fetch until a node accepts a token, so that refusals and lost connections back off too. */
  let fetches = 0;
  let fetchPause: Promise<void> | undefined;
  /** The last response to a token. A namespace outside `auth.namespaces` gives none. */
  let tokenAck: TokenAck | undefined;

  const socket = io(urls[address], {
    transports: ["websocket"],
    timeout: 10_000,
    ...options.socket,
    query: { flotilla_close: "client", ...options.socket?.query },
    auth: authenticate,
    autoConnect: false,
    forceNew: true,
    retries: 0,
  });
  const connection: Connection = {
    socket,
    status: "connecting",
    reason: undefined,
    epoch: 0,
    signal: statusChange.signal,
    accepted: 0,
    nextToken: () => (options.privateRooms ? tokenCalls + 1 : 0),
    expectToken(needed, used) {
      if (needed > tokenCalls) outdated.abort();
      return !!tokenAck && used < Math.max(needed, refreshedToken, connection.accepted);
    },
    open() {
      if (!isOpen && !ended.signal.aborted) {
        isOpen = true;
        if (globalThis.location || urls[0]![0] !== "/") start();
        else fail(new ClientError("BadAddress", "the server's URL has no host"));
      }
      return connection;
    },
    subscribe: (listener) => listen(listeners, listener),
    refresh() {
      refreshedToken = tokenCalls + 1;
      outdated.abort();
    },
    close: () => end(new ClientError("Closed")),
    report,
    request,
    pause(failures, error, signal) {
      if (failures === 1 && !signal.aborted) report(error);
      return sleep(backoff(failures), signal, online.signal);
    },
  };

  socket.io.on("reconnect_attempt", () => urls[1] && setAddress(socket, urls[++address % urls.length]!));
  // While offline, `socket.disconnect()` fires only this event.
  socket.io.on("close", () => queueMicrotask(() => socket.active || connection.close()));
  observe(socket, {
    connect() {
      if (!socket.recovered) {
        sockets++;
        onChange("socket");
      }
      // The official client handles packets a tick late, so it can report `connect` after the close.
      if (engine.signal.aborted) return;
      // Only the node knows which claim names the user. Nothing is sent until its ack has confirmed the user.
      if (!lost?.includes(ALL_ROOMS) || !tokenAck?.user) handleAcceptedToken();
      if (claims) void keepTokenFresh(engine.signal);
    },
    connect_error({ message, data }: Error & { data?: { code?: unknown } }) {
      if (socket.active) return setStatus("connecting", new ClientError("Unreachable", message));
      engine.abort();
      const refusal = new ClientError(String(data?.code ?? "Refused"), message, { cause: data });
      if (!TEMPORARY_REFUSALS.includes(refusal.code) && !mayReplaceFirstToken(refusal)) return fail(refusal);
      report(refusal);
      // The new connection waits for the backoff of the tokens.
      socket.connect();
    },
    disconnect(reason: string) {
      engine.abort();
      if (socket.active) setStatus("connecting", new ClientError("ConnectionLost", reason));
      else end(new ClientError(reason === "io server disconnect" ? "Disconnected" : "Closed", reason));
    },
  });
  return connection;

  function start(): void {
    socket.connect();
    const missing = missingNames(socket).join();
    // Pages may show what `onError` receives, and most features still work.
    if (missing) console.warn(`flotilla: socket.io-client has no ${missing}`);
    // With the option `signal`, a window of jsdom would throw for the `AbortSignal` of Node.js.
    globalThis.addEventListener?.("online", endPauses);
  }

  function endPauses(): void {
    online.abort();
    online = new AbortController();
    reconnectNow(socket);
  }

  /** With an empty string, the page says that it has no token. */
  function mayReplaceFirstToken({ code }: ClientError) {
    const isNoJwt = options.token && !sockets && !claims && token !== "";
    return isNoJwt && (code === "NoToken" || code === "BadToken") && firstTokenRetries++ < FIRST_TOKEN_RETRIES;
  }

  function setStatus(status: ClientStatus, reason?: ClientError): void {
    if (ended.signal.aborted || (connection.status === status && connection.reason === reason)) return;
    if (connection.status !== status) {
      statusChange.abort();
      statusChange = new AbortController();
    }
    connection.signal = statusChange.signal;
    connection.status = status;
    connection.reason = reason;
    notify(listeners);
    onChange("status");
  }

  function end(reason: ClientError): void {
    setStatus("ended", reason);
    engine.abort();
    ended.abort();
    globalThis.removeEventListener?.("online", endPauses);
    if (socket.active) socket.disconnect();
  }

  function report(error: ClientError): void {
    if (connection.status === "connecting") setStatus("connecting", error);
    queueMicrotask(() => (options.onError ?? console.warn)(error));
  }

  function fail(reason: ClientError): void {
    end(reason);
    report(reason);
  }

  function request(event: string, args: unknown[]): Promise<Outcome> {
    const probes = setInterval(probe, PROBE_AFTER_MS);
    return new Promise<Outcome>((resolve) => {
      if (isTooLarge(socket, [event, ...args])) return resolve({ error: new ClientError("TooLarge") });
      emitUnbuffered(socket.timeout(options.ackTimeout ?? 12_000), event, ...args, (lost: unknown, ack: unknown) => {
        if (lost) return resolve({ error: new ClientError("NoAck", `${event} got no ack`), retry: true });
        probeTimeout = PROBE_TIMEOUT_MS;
        resolve(readAck(ack));
      });
    })
      .catch((cause) => {
        // After an exception, the official client would apply the timeout to the application's next emit.
        socket.timeout(undefined as never);
        return { error: badEvent(cause) };
      })
      .finally(() => clearInterval(probes));
  }

  /** A node responds to a token without its peers and the backend. If no packet arrives at all, the node is gone. */
  async function probe(): Promise<void> {
    const { signal } = engine;
    const isWanted = tokenAck && (options.probe ?? !tokenAck.workers);
    // The probe would wait behind a slow upload.
    if (!isWanted || isProbing || signal.aborted || hasBacklog(socket, 0, 0)) return;
    const received = new AbortController();
    socket.io.engine.once("packet", () => received.abort());
    isProbing = true;
    emitUnbuffered(socket, TOKEN_EVENT, token, () => {});
    await sleep(probeTimeout, signal, received.signal);
    isProbing = false;
    if (signal.aborted || received.signal.aborted) return;
    // The silence may be a large event on a slow network, which the next connection receives again.
    probeTimeout *= 2;
    socket.io.engine.close();
  }

  async function authenticate(give: (auth: object) => void): Promise<void> {
    if (ended.signal.aborted) return void socket.disconnect();
    engine.abort();
    engine = new AbortController();
    const { signal } = engine;
    await fetchToken(signal);
    if (!signal.aborted) give({ ...options.socket?.auth, ...(token && { token }), flotilla: 1 });
  }

  /** A recovery fails if the new token lacks a room of the old one. So only a connected client drops rooms. */
  function roomsForToken(): string[] {
    const open = new Set(openRooms());
    const all = new Set([...open, ...heldRooms]);
    const keepsAll = !socket.connected && all.size <= Math.max(tokenRooms.length, MAX_KEPT_ROOMS);
    return [...(keepsAll ? all : open)].sort();
  }

  /** Replaces `token`, unless the connection ends first. */
  async function fetchToken(signal: AbortSignal): Promise<void> {
    for (;;) {
      await fetchPause;
      if (signal.aborted) return;
      try {
        outdated = new AbortController();
        tokenCalls++;
        const rooms = roomsForToken();
        const { privateRooms, token: source } = options;
        const next = await askForToken(
          (it) => (privateRooms ? source(it, { rooms: [...rooms] }) : source?.(it)),
          signal,
        );
        if (signal.aborted) return;
        if (next === null) return end(new ClientError("LoggedOut"));
        const nextClaims = readClaims(next);
        // For example the page of a captive portal. The node would refuse it, and that would end the client.
        if (claims && !nextClaims) throw new Error("expected a JWT");
        if (claims && claims.sub !== nextClaims!.sub) return end(new ClientError("OtherUser"));
        const names = claims ? lostRooms(claims, nextClaims!) : [];
        // Without the option, the nodes may make other names out of these claims, by the templates in `auth.rooms`.
        lost = [...(lost ?? []), ...(privateRooms || !names.length ? names : [ALL_ROOMS])];
        tokenRooms = rooms;
        heldRooms = [...new Set([...heldRooms, ...rooms])];
        token = next;
        claims = nextClaims;
        return;
      } catch (cause) {
        if (!signal.aborted) report(new ClientError("TokenFailed", `no token: ${cause}`, { cause }));
      } finally {
        fetchPause = sleep(backoff(fetches++, 1000, 10_000), ended.signal, online.signal);
      }
    }
  }

  function handleAcceptedToken(): void {
    connection.accepted = tokenCalls;
    connection.epoch = sockets;
    heldRooms = tokenRooms;
    if (lost) onChange(lost);
    lost = fetchPause = undefined;
    fetches = 0;
    setStatus("connected");
  }

  /** Begins with the token of the handshake: its ack gives the lifetime, whatever the device's clock says. */
  async function keepTokenFresh(signal: AbortSignal): Promise<void> {
    while (!signal.aborted) {
      const { value, error, retry } = await request(TOKEN_EVENT, [token]);
      if (signal.aborted) return;
      const ack = (value ?? {}) as TokenAck;
      const user = tokenAck?.user ?? ack.user;
      if (error?.code === "OtherUser" || user !== (ack.user ?? user)) return end(new ClientError("OtherUser"));

      if (!error) {
        tokenAck = { ...ack, user };
        handleAcceptedToken();
        const halfLifetime = (ack.expires_in ?? DAY_MS) * 500;
        await sleep(Math.min(Math.max(halfLifetime, 500), DAY_MS), signal, outdated.signal);
      } else if (!tokenAck && error.code === "NoAck") {
        report(new ClientError("NoRefresh", error.message));
        await sleep(DAY_MS, signal, outdated.signal);
      } else if (!retry) {
        report(error);
      }
      // After a failure, this waits for the backoff.
      await fetchToken(signal);
    }
  }
}
