// Must compile. The type check of the example includes this file.

import { type CancellableSending, type Client, connect, type Sending } from "@flotilla/client";

type Typed = Client<{ said(text: string): void }, { count(step: number, ack: (total: number) => void): void }>;

// Programs of 0.1.5, which had no `cancel`.
export const stub: Sending<number> = Object.assign(Promise.resolve(1), { id: "1" });
export const fake: Pick<Typed, "send"> = { send: () => Object.assign(Promise.resolve(1 as never), { id: "1" }) };
export const mocked: ReturnType<Client["send"]> = stub;
export const quiet = (client: Client): Client => ({ ...client, send: () => stub });
export function withSpinner(client: Client, hide: () => void): Client["send"] {
  return (event, ...args) => {
    const sending = client.send(event, ...args);
    return Object.assign(sending.finally(hide), { id: sending.id });
  };
}
export class Recorder implements Pick<Client, "send"> {
  readonly #client = connect("http://127.0.0.1:3001");
  send(event: string, ...args: unknown[]): Sending<unknown> {
    return this.#client.send(event, ...args);
  }
}

// Programs of 0.1.6.
export const cancel = (client: Client) => client.send("say").cancel();
export const kept = (client: Typed): CancellableSending<number> => client.send<"count">("count", 1);
export const own = (client: Typed): { cancel(): void } => client.send("count", 1);
export const named = (sending: ReturnType<Client["send"]>) => sending.cancel();
export const passed = (client: Client): ((event: string) => CancellableSending<unknown>) => client.send;
export const same = (client: Typed): Typed => ({ ...client, send: (event, ...args) => client.send(event, ...args) });
export function logged(client: Typed): Typed["send"] {
  return (event, ...args) => {
    const sending = client.send(event, ...args);
    return Object.assign(sending.finally(console.log), { id: sending.id, cancel: sending.cancel });
  };
}

// @ts-expect-error The arguments are still checked.
export const wrong = (client: Typed) => client.send("count", "one");
// @ts-expect-error A fake still needs the id.
export const bare: Client["send"] = () => Promise.resolve(1);
