// Client of the API dialect for web pages. It is used like the client library of api.io 1.0.3, and
// speaks the same protocol (docs/rust/dialects/api-io.md). The page loads the client of Socket.IO first:
//
//   <script src="/socket.io/socket.io.js"></script>
//   <script src="/socket.io/api.io.js"></script>
//   <script>
//     apiIo.connect().then(() => apiIo.myApi.sum(1, 2)).then(console.log);
//   </script>

/**
 * @typedef {(...args: any[]) => void} Listener
 * @typedef {{name: string, query: object | boolean, listener: Listener, isKnown: boolean}} Entry
 * @typedef {{entries: Entry[], dispose: () => void}} Subscription
 * @typedef {{id?: string, query?: object}} Filter
 */

(function (/** @type {any} */ root) {
  "use strict";

  function create() {
    // The exports of the server become properties of this object. So everything else is a variable.
    /** @type {Record<string, unknown>} */
    const api = { connect, disconnect, create };
    /** @type {import("socket.io-client").Socket} */
    let socket;
    /** @type {Set<Entry>} The subscriptions to events. `isKnown`: the server knows it. */
    const subscriptions = new Set();
    /** @type {Set<(error: Error) => void>} The functions that reject the calls without an answer. */
    const calls = new Set();

    /**
     * Resolves when the exports are there. Without a hostname, connects to the server of the page.
     * `options` are those of Socket.IO's `io()`. `onStatus` gets `connect`, `reconnect`,
     * `disconnect`, or `error` with a message. As in api.io, `timeout` follows the `error` of an
     * attempt to connect that took too long.
     * @param {{hostname?: string, port?: number, secure?: boolean, namespace?: string, options?: object}} config
     * @param {(status: string, message?: string) => void} onStatus
     * @returns {Promise<void>}
     */
    function connect(config = {}, onStatus = () => {}) {
      const { hostname, port, secure, namespace = "/", options } = config;
      const origin = hostname ? `${secure ? "https" : "http"}://${hostname}${port ? `:${port}` : ""}` : "";
      disconnect();
      socket = root.io(origin + namespace, options);
      let wasConnected = false;

      socket.on("connect", () => {
        // A recovered client still has its subscriptions.
        if (!socket.recovered) for (const entry of subscriptions) entry.isKnown = false;
        for (const entry of subscriptions) subscribe(entry);
        onStatus(wasConnected ? "reconnect" : "connect");
        wasConnected = true;
      });
      socket.on("disconnect", () => {
        for (const reject of calls) reject(new Error("the connection was lost before the answer"));
        calls.clear();
        onStatus("disconnect");
      });
      socket.on("_subscriptionError", (name, error) => {
        console.error(`subscription to ${name} refused: ${error.message}`);
      });
      return new Promise((resolve, reject) => {
        socket.on("connect_error", (error) => {
          onStatus("error", error.message);
          // The socket is not active after a refusal, which may have any message.
          if (socket.active && error.message === "timeout") onStatus("timeout", error.message);
          reject(error);
        });
        socket.on("ready", (exports) => {
          for (const [name, items] of Object.entries(exports)) api[name] = namespaceOf(name, items);
          resolve();
        });
      });
    }

    async function disconnect() {
      subscriptions.clear();
      if (socket) socket.disconnect();
    }

    /** @type {(name: string, items: Record<string, {type: string, value: any}>) => object} */
    function namespaceOf(name, items) {
      /** @type {Record<string, (...args: any[]) => unknown>} */
      const namespace = { on: on.bind(null, name), off };
      for (const [item, { type, value }] of Object.entries(items)) {
        namespace[item] = type === "function" ? (...args) => call(`${name}.${item}`, value, args) : value;
      }
      return namespace;
    }

    /** @type {(method: string, names: string[], args: unknown[]) => Promise<unknown>} */
    function call(method, names, args) {
      const data = Object.fromEntries(names.map((name, index) => [name, args[index]]));
      return new Promise((resolve, reject) => {
        if (!socket.connected) return reject(new Error("not connected"));
        calls.add(reject);
        socket.emit(method, data, (/** @type {Error | null} */ error, /** @type {unknown} */ result) => {
          calls.delete(reject);
          if (error) reject(new Error(error.message));
          else resolve(result);
        });
      });
    }

    /**
     * Subscribes to one event, or to several: `event1|event2`. A query needs an id.
     * @type {(namespace: string, events: string, listener: Listener, filter?: Filter) => Subscription}
     */
    function on(namespace, events, listener, { id, query } = {}) {
      const suffix = id ? `#${id}` : "";
      const entries = events.split("|").map((event) => {
        const entry = { name: `${namespace}.${event}${suffix}`, query: query ?? false, listener, isKnown: false };
        subscriptions.add(entry);
        socket.on(entry.name, listener);
        subscribe(entry);
        return entry;
      });
      const subscription = { entries, dispose: () => off(subscription) };
      return subscription;
    }

    /**
     * Ends one subscription, or a list of them.
     * @param {Subscription | Subscription[]} ended
     */
    function off(ended) {
      for (const entry of [ended].flat().flatMap((subscription) => subscription.entries)) {
        if (!subscriptions.delete(entry)) continue;
        socket.off(entry.name, entry.listener);
        if (entry.isKnown) socket.emit("_unsubscribeFromEvent", entry.name);
      }
    }

    /**
     * Tells the server of a subscription, now or when the client has connected.
     * @param {Entry} entry
     */
    function subscribe(entry) {
      if (entry.isKnown || !socket.connected) return;
      entry.isKnown = true;
      socket.emit("_subscribeToEvent", entry.name, entry.query);
    }

    return api;
  }

  root.apiIo = create();
})(globalThis);
