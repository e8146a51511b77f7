// Hooks for React 18 and newer. They use the client only in the browser, and join rooms only in effects.

import { useEffect, useInsertionEffect, useMemo, useRef, useSyncExternalStore } from "react";
import type { Socket } from "socket.io-client";
import type {
  Client,
  ClientState,
  Events,
  PresenceState,
  Published,
  PublishedEvents,
  Room,
  RoomState,
  Shapes,
} from "./types.js";

export type RoomHandle<More extends Shapes = Shapes> = RoomState & Pick<Room<More>, "publish">;

/** With `null` or `undefined`, a hook joins nothing, and its status is `left`. */
type RoomName = string | null | undefined;

const CONNECTING: ClientState = { status: "connecting", reason: undefined, epoch: 0 };
const JOINING: RoomState = { status: "joining", reason: undefined, epoch: 0 };
const NO_LIST = { status: "joining", reason: undefined, count: 0, members: null } as const;

const isNamed = (room: RoomName): room is string => room !== null && room !== undefined;

/** Copies the keys of `last` from `source`. Returns `last` if nothing has changed, so that React does not render. */
function snapshot<State extends object>(last: State, source: State): State {
  const keys = Object.keys(last) as (keyof State)[];
  if (keys.every((key) => last[key] === source[key])) return last;
  return Object.fromEntries(keys.map((key) => [key, source[key]])) as State;
}

/** A store for React that holds a reference to a room while a component is subscribed. */
function roomStore<State extends object, Reference extends State & Pick<Room, "subscribe" | "leave">>(
  joining: State,
  room: RoomName,
  open: (room: string) => Reference,
) {
  let state: State = isNamed(room) ? joining : { ...joining, status: "left" };
  const store = {
    current: undefined as Reference | undefined,
    read: () => state,
    subscribe(notify: () => void) {
      if (!isNamed(room)) return () => {};
      const reference = open(room);
      store.current = reference;
      reference.subscribe(() => {
        state = snapshot<State>(state, reference);
        notify();
      });
      return () => reference.leave();
    },
  };
  return store;
}

/** Lets an effect call the newest listener without running again. */
function useLatest<Value>(value: Value): { readonly current: Value } {
  const latest = useRef(value);
  useInsertionEffect(() => void (latest.current = value));
  return latest;
}

export function useStatus(client: ClientState & Pick<Client, "subscribe">): ClientState {
  const read = useMemo(() => {
    let state = CONNECTING;
    return () => (state = snapshot<ClientState>(state, client));
  }, [client]);
  return useSyncExternalStore(client.subscribe, read, () => CONNECTING);
}

/** Keeps the socket in the room while the component is mounted. `publish` changes only with the arguments. */
export function useRoom<Listen extends Events, Emit extends Events, More extends Shapes>(
  client: Client<Listen, Emit, More>,
  room: RoomName,
): RoomHandle<More> {
  const store = useMemo(() => roomStore(JOINING, room, (name) => client.join(name)), [client, room]);
  const state = useSyncExternalStore(store.subscribe, store.read, store.read);
  const publish = useMemo((): Room<More>["publish"] => {
    return (event, ...data) => store.current?.publish(event, ...data);
  }, [store]);
  return useMemo(() => ({ ...state, publish }), [state, publish]);
}

/** Watches the members of the room while the component is mounted. */
export function usePresence<Listen extends Events, Emit extends Events, More extends Shapes>(
  client: Client<Listen, Emit, More>,
  room: RoomName,
): PresenceState<More> {
  const store = useMemo(
    () => roomStore(NO_LIST as PresenceState<More>, room, (name) => client.watch(name)),
    [client, room],
  );
  return useSyncExternalStore(store.subscribe, store.read, store.read);
}

/** Listens to an event of the server while the component is mounted. */
export function useEvent<
  Listen extends Events,
  Emit extends Events,
  More extends Shapes,
  Name extends keyof Listen & string,
>(client: Client<Listen, Emit, More>, event: Name, listener: Listen[Name]): void {
  const latest = useLatest(listener);
  useEffect(() => {
    const socket: Socket = client.socket;
    const call = (...args: unknown[]) => latest.current(...args);
    socket.on(event as string, call);
    return () => void socket.off(event as string, call);
  }, [client, event, latest]);
}

/** Joins the room, and listens to an event that other clients publish there, while the component is mounted. */
export function usePublished<
  Listen extends Events,
  Emit extends Events,
  More extends Shapes,
  Name extends keyof PublishedEvents<More> & string,
>(
  client: Client<Listen, Emit, More>,
  room: RoomName,
  event: Name,
  listener: (message: Published<PublishedEvents<More>[Name], More>) => void,
): void {
  const latest = useLatest(listener);
  useEffect(() => {
    if (!isNamed(room)) return;
    const reference = client.join(room);
    reference.onPublished(event, (message) => latest.current(message));
    return () => reference.leave();
  }, [client, room, event, latest]);
}
