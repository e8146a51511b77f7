// Joins and leaves a room until the cluster has what the page wants, and keeps its list of members.

import type { Change, Connection } from "./connection.js";
import type { ClientError } from "./errors.js";
import { listen, notify, type Listeners } from "./listeners.js";
import type { Publisher } from "./publisher.js";
import { matches } from "./tokens.js";
import type { Member, Presence, Published, Room } from "./types.js";

/** How long `send` waits for a join that needs a new token. The token route may be down. */
const TOKEN_PATIENCE_MS = 2000;

interface PresenceEvent {
  count: number;
  members?: Member[] | null;
  joined?: Member[];
  left?: string[];
}

type PublishedEvent = Published & { event: string };

/** What all references to one room share. */
export interface SharedRoom {
  /** Returns a new reference. */
  join(): Room & Presence;
  isOpen(): boolean;
  /** Resolves after the first attempt of the current join or leave. */
  first?: Promise<void>;
  onChange(change: Change): void;
  onPresence(event: PresenceEvent): void;
  onPublished(event: PublishedEvent): void;
}

/** All rooms share this counter, so a page that switches rooms or clients never sees the same epoch twice. */
let epochs = 0;

/** Calls `onUnused` when the room has no reference, and the socket has left it. */
export function createRoom(
  connection: Connection,
  publisher: Publisher,
  name: string,
  onUnused: () => void,
): SharedRoom {
  const changes: Listeners = new Set();
  const published: Listeners<PublishedEvent> = new Set();
  /** The codes with which `publish` has failed. Each is reported once, because a cursor fails many times a second. */
  const publishFailures = new Set<string>();
  let references = 0;
  /** The request that the node has decided last. Unknown from the start of a request until its ack. */
  let decided: "join" | "leave" | undefined = "leave";
  /** Grows when an ack that is still under way would be out of date. */
  let version = 0;
  /** With an older token than this, `Forbidden` is not final. */
  let neededToken = 0;
  /** Ends the wait for a token. */
  let wake: (() => void) | undefined;
  let isSyncing = false;
  let isJoined = false;
  let reason: ClientError | undefined;
  let epoch = 0;
  let count = 0;
  let members: readonly Member[] | null = null;

  const wanted = () => (references > 0 ? "join" : "leave");

  function markOutside(error?: ClientError): void {
    publisher.drop(name);
    isJoined = false;
    reason = error;
    count = 0;
    members = null;
  }

  function report(error: ClientError): void {
    error.message = `${name}: ${error.message}`;
    connection.report(error);
  }

  function reportPublishFailure(error: ClientError): void {
    if (!publishFailures.has(error.code)) report(error);
    publishFailures.add(error.code);
  }

  /** Repeats the last request. */
  function invalidate(): void {
    decided = undefined;
    version++;
  }

  async function sync(): Promise<void> {
    wake?.();
    if (isSyncing) return;
    isSyncing = true;
    let endFirstAttempt!: () => void;
    shared.first = new Promise((resolve) => (endFirstAttempt = resolve));
    // React removes an effect and runs it again within one task. That must cause no request.
    await undefined;
    let failures = 0;
    while (connection.status === "connected" && decided !== wanted()) {
      const { signal, accepted } = connection;
      const event = wanted();
      const startVersion = version;
      decided = undefined;
      if (event === "leave") {
        markOutside();
        epoch = 0;
      }
      const { error, retry } = await connection.request(event, [name]);
      const needed = error?.code === "Forbidden" && references > 0 ? neededToken : 0;
      if (error && retry) {
        endFirstAttempt();
        await connection.pause(failures++, error, signal);
      } else if (error && event === "join" && connection.expectToken(needed, accepted)) {
        // The newer token may allow the room.
        markOutside(reason);
        notify(changes);
        const patience = setTimeout(endFirstAttempt, TOKEN_PATIENCE_MS);
        while (!signal.aborted && references > 0 && accepted === connection.accepted) {
          await new Promise<void>((resolve) => (wake = resolve));
        }
        clearTimeout(patience);
      } else {
        endFirstAttempt();
        if (startVersion !== version) continue;
        decided = event;
        if (event === "join") handleJoinAck(error);
      }
    }
    endFirstAttempt();
    isSyncing = false;
    if (references === 0 && decided === "leave") onUnused();
  }

  function handleJoinAck(error: ClientError | undefined): void {
    if (error) {
      if (error.code !== reason?.code) report(error);
      markOutside(error);
    } else {
      isJoined = true;
      reason = undefined;
      epoch = ++epochs;
    }
    notify(changes);
  }

  function join(): Room & Presence {
    let isOpen = true;
    const removers = new Set<() => void>();
    /** Lets `leave` remove a listener too. */
    function keep(remove: () => void): () => void {
      if (isOpen) removers.add(remove);
      else remove();
      return () => {
        removers.delete(remove);
        remove();
      };
    }
    if (references === 0 || reason) neededToken = connection.nextToken();
    // The user may have been invited since a refusal. Older references stay `refused` during the new attempt.
    const oldReason = neededToken ? reason : undefined;
    if (oldReason) invalidate();
    references++;
    void sync();
    // The room may be joined already. Listeners of the new reference would then wait for ever.
    queueMicrotask(() => notify(changes));

    const room: Room & Presence = {
      get status() {
        if (!isOpen || connection.status === "ended") return "left";
        if (room.reason) return "refused";
        return isJoined && connection.status === "connected" ? "joined" : "joining";
      },
      get reason() {
        return reason === oldReason ? undefined : reason;
      },
      get epoch() {
        return epoch;
      },
      get count() {
        return count;
      },
      get members() {
        return members;
      },
      subscribe: (listener) => keep(listen(changes, listener)),
      onPublished: (event, listener) => keep(listen(published, (it) => it.event === event && listener(it))),
      publish(event, ...data) {
        if (room.status === "joined") publisher.publish(name, event, data[0], reportPublishFailure);
      },
      leave() {
        if (!isOpen) return;
        isOpen = false;
        for (const remove of removers) remove();
        if (--references === 0) publisher.drop(name);
        void sync();
      },
    };
    return room;
  }

  const shared: SharedRoom = {
    join,
    isOpen: () => references > 0,
    onChange(change) {
      if (change === "status") {
        publisher.drop(name);
        notify(changes);
      } else if (change === "socket") {
        isJoined = false;
        decided = "leave";
        version++;
      } else if (decided !== "leave" && (reason || change.some((lost) => matches(lost, name)))) {
        // The token may have removed the room, and any token may get a refused room.
        invalidate();
      }
      void sync();
    },
    onPresence(event) {
      if (event.members !== undefined) {
        members = event.members;
      } else if (members) {
        const byUser = new Map([...members, ...(event.joined ?? [])].map((member) => [member.user, member]));
        members = [...byUser.values()].filter((member) => !event.left?.includes(member.user));
      }
      count = event.count;
      notify(changes);
    },
    onPublished: (event) => notify(published, event),
  };
  return shared;
}
