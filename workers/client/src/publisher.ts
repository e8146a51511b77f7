// Sends the events between clients. Under the rate limit or congestion, the newest value of each event waits its turn.

import type { Connection } from "./connection.js";
import { copy } from "./copy.js";
import { badEvent, ClientError } from "./errors.js";
import { hasBacklog } from "./official.js";
import { sleep } from "./timing.js";

/** With a longer backlog, a published event would be stale on arrival, and would delay other events. */
const MAX_UNSENT_PACKETS = 32;
const MAX_UNSENT_BYTES = 65_536;
const MAX_VALUES = 1000;

/** The newest value of one event in one room. */
interface Value {
  args: [room: string, event: string, data: unknown];
  sent?: boolean;
  /** When this event began to wait for its turn. */
  since: number;
  onError(error: ClientError): void;
}

export interface Publisher {
  publish(room: string, event: string, data: unknown, onError: Value["onError"]): void;
  /** Forgets the values of a room. */
  drop(room: string): void;
}

/** All rooms of a client share one publisher, because they share the node's allowance. */
export function createPublisher(connection: Connection): Publisher {
  /** The values without a final ack, in the order of their turns. A newer value keeps the turn of the older one. */
  const values = new Map<string, Value>();
  let isPaused = false;
  /** Only a pause for the rate limit must run out. Congestion can end at any time. */
  let isLimited = false;

  function flush(): void {
    for (const [key, value] of values) {
      if (isLimited) return;
      if (value.sent) continue;
      if (hasBacklog(connection.socket, MAX_UNSENT_PACKETS, MAX_UNSENT_BYTES)) return void pause();
      void send(key, value);
    }
  }

  /** The page does not know the rate. So the pause grows until the first value gets through. */
  async function pause(isForLimit?: boolean): Promise<void> {
    const [first] = values.values();
    if (first && isForLimit) isLimited = true;
    if (isPaused || !first) return;
    isPaused = true;
    // Even the lowest `publish.rate` allows one event in a second.
    await sleep(Math.min(Math.max((Date.now() - first.since) / 2, 40), 1000), connection.signal);
    isPaused = isLimited = false;
    flush();
  }

  async function send(key: string, value: Value): Promise<void> {
    const { signal } = connection;
    value.sent = true;
    const { error } = await connection.request("flotilla:publish", value.args);
    if (signal.aborted) return;
    if (error) value.onError(error);
    if (error?.code === "RateLimited") {
      // This has no effect on a value that was replaced or dropped meanwhile.
      value.sent = false;
      return pause(true);
    }
    const newest = values.get(key);
    values.delete(key);
    if (newest && newest !== value) {
      newest.since = Date.now();
      values.set(key, newest);
    }
  }

  return {
    publish(room, event, data, onError) {
      // A value that can leave now must not be replaced.
      flush();
      const key = JSON.stringify([room, event]);
      const older = values.get(key);
      if (!older && values.size >= MAX_VALUES) return onError(new ClientError("QueueFull"));
      try {
        values.set(key, { args: [room, event, copy(data)], since: older?.since ?? Date.now(), onError });
      } catch (cause) {
        onError(badEvent(cause));
      }
      flush();
    },
    drop(room) {
      for (const [key, value] of values) if (value.args[0] === room) values.delete(key);
    },
  };
}
