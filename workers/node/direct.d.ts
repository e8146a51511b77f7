// The types of `direct` on sockets, namespaces and servers. They have an entry of their own, because they would conflict
// with an application's own property of that name. Use `import type {} from "@flotilla/socket.io/direct"` in one file.

import type {} from "./index";

declare module "socket.io" {
  interface Socket {
    /** The next emit skips the log: it is faster, but a recovery does not replay it. */
    readonly direct: this;
  }

  interface Namespace {
    /** The emit skips the log: it is faster, but a recovery does not replay it. */
    readonly direct: ReturnType<this["to"]>;
  }

  interface Server {
    /** The emit skips the log: it is faster, but a recovery does not replay it. */
    readonly direct: ReturnType<this["to"]>;
  }
}
