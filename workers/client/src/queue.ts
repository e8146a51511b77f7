// Sends events one at a time, each with an id, and retries them.

import type { Connection } from "./connection.js";
import { copy } from "./copy.js";
import { badEvent, ClientError } from "./errors.js";
import { sleep } from "./timing.js";
import type { CancellableSending } from "./types.js";

const MAX_EVENTS = 1000;
/** The cluster remembers an idempotency key for five minutes. A later retry could take effect twice. */
const RETRY_MS = 240_000;

/** `crypto.randomUUID` is missing on pages without HTTPS. */
function randomId(): string {
  const bytes = crypto.getRandomValues(new Uint8Array(16));
  return [...bytes].map((byte) => byte.toString(16).padStart(2, "0")).join("");
}

/** Returns the function `send`. `firstJoins` resolves when each room has had its first attempt on this connection. */
export function createQueue(connection: Connection, firstJoins: () => Promise<unknown>) {
  let last: Promise<unknown> | undefined;
  let length = 0;

  return (event: string, args: unknown[]): CancellableSending<unknown> => {
    const id = randomId();
    const cancelled = new AbortController();
    let attempts = 0;
    let lastFailure: ClientError | undefined;
    const failure = (error: ClientError) =>
      new ClientError(error.code, error.message, { cause: error.cause, mayHaveHappened: !!lastFailure });
    const giveUp = (code: string) => new ClientError(code, code, { cause: lastFailure, mayHaveHappened: attempts > 0 });

    async function deliver(previous: typeof last): Promise<unknown> {
      await previous;
      let deadline = Infinity;
      for (;;) {
        const { status, reason, signal } = connection;
        if (status === "ended") throw failure(reason!);
        // A handler may check the sender's rooms, and the sender may need the echo of its event.
        await firstJoins();
        if (cancelled.signal.aborted) return;
        if (Date.now() >= deadline) throw giveUp("Timeout");
        if (status === "connecting" || signal.aborted) {
          await sleep(Math.min(deadline - Date.now(), RETRY_MS), signal, cancelled.signal);
          continue;
        }
        deadline = Math.min(deadline, Date.now() + RETRY_MS);
        attempts++;
        const { value, error, retry } = await connection.request(event, [...args, id]);
        if (!error || cancelled.signal.aborted) return value;
        if (!retry) throw failure(error);
        error.message = `${event} ${id}: ${error.message}`;
        lastFailure = error;
        await connection.pause(attempts - 1, error, signal);
      }
    }

    async function enqueue(): Promise<unknown> {
      if (length >= MAX_EVENTS) throw new ClientError("QueueFull");
      try {
        args = args.map(copy);
      } catch (cause) {
        throw badEvent(cause);
      }
      length++;
      const previous = last;
      const delivery = new Promise((resolve, reject) => {
        cancelled.signal.onabort = () => reject(giveUp("Cancelled"));
        deliver(previous).then(resolve, reject);
      }).finally(() => length--);
      // A cancelled event can end before the previous one, for which later events must still wait.
      last = delivery.catch(() => previous);
      return delivery;
    }

    return Object.assign(enqueue(), { id, cancel: () => cancelled.abort() });
  };
}
