// Must compile. The type check of the example includes this file.

import type { Client, Sending } from "@flotilla/client";

export const stub: Sending<number> = Object.assign(Promise.resolve(1), { id: "1" });
export const cancel = (client: Client) => client.send("say").cancel();
