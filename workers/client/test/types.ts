// Must compile. The type check of the example includes this file.

import { type CancellableSending, type Client } from "@flotilla/client";

type Typed = Client<{ said(text: string): void }, { count(step: number, ack: (total: number) => void): void }>;

const stub: CancellableSending<never> = Object.assign(Promise.resolve(1 as never), { id: "1", cancel() {} });
export const fake: Pick<Typed, "send"> = { send: () => stub };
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

// @ts-expect-error The arguments are checked.
export const wrong = (client: Typed) => client.send("count", "one");
// @ts-expect-error A fake needs the id and `cancel`.
export const bare: Client["send"] = () => Promise.resolve(1);
