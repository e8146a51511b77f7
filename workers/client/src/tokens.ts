// Gets a token from the application, and reads its claims.

import { sleep } from "./timing.js";

const TIMEOUT_MS = 10_000;
/** These claims differ between any two tokens, and grant nothing. */
const VARYING_CLAIMS = ["exp", "iat", "nbf", "jti"];

export const ALL_ROOMS = "*";

export interface Claims {
  sub: string;
  /** The names and prefixes in `rooms`, and those in `may_join`. */
  rooms: string[][];
  /** All other claims that may grant something, as JSON. */
  json: string;
}

/** Returns nothing for a token that is no JWT, which only the application can verify. */
export function readClaims(token: string | undefined): Claims | undefined {
  try {
    const claims = JSON.parse(atob(token!.split(".")[1]!.replace(/-/g, "+").replace(/_/g, "/")));
    for (const name of VARYING_CLAIMS) delete claims[name];
    const rooms = ["rooms", "may_join"].map((name) => {
      const names: unknown = claims[name] ?? [];
      // The nodes can be configured to ignore this claim, which may then have any type.
      if (!Array.isArray(names)) return [];
      delete claims[name];
      return names.map(String);
    });
    return { sub: String(claims.sub), rooms, json: JSON.stringify(claims) };
  } catch {
    return undefined;
  }
}

/** The names and prefixes of the rooms that a socket may lose with the `next` claims. */
export function lostRooms(last: Claims, next: Claims): string[] {
  if (last.json !== next.json) return [ALL_ROOMS];
  return last.rooms.flatMap((names, claim) => names.filter((name) => !next.rooms[claim]!.includes(name)));
}

/** Handlers of workers may accept a number as a room. */
export const matches = (pattern: string, room: string) =>
  pattern.endsWith("*") ? `${room}`.startsWith(pattern.slice(0, -1)) : pattern === room;

/** Rejects after a timeout or with the end of the connection, even if `source` ignores its signal. */
export async function askForToken<Token>(source: (signal: AbortSignal) => Token, connection: AbortSignal) {
  const request = new AbortController();
  const settled = new AbortController();
  const timeout = sleep(TIMEOUT_MS, connection, settled.signal).then(() => {
    if (settled.signal.aborted) return undefined;
    request.abort();
    throw new Error("timeout");
  });
  try {
    return await Promise.race([source(request.signal), timeout]);
  } finally {
    settled.abort();
  }
}
