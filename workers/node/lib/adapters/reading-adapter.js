// A worker's default adapter. If the application has set its own adapter, this one runs it only to receive the
// broadcasts that other services publish there, and delivers them to this worker's sockets.
"use strict";

const { BridgedAdapter, SERVED } = require("./bridged-adapter");
const { channelOf } = require("../process/program");
const { createSubscriber, warnOfFailure } = require("./subscriptions");
const { printOnce } = require("../warnings");

/** @import { BroadcastOptions } from "../calls/adapter" */

/** @type {WeakSet<object>} the namespaces that the application's adapters get */
const emptyNamespaces = new WeakSet();

/** @param {string} call */
function warnOfUnreadCall(call) {
  printOnce(
    "unread call",
    `Another service has sent ${call} through your adapter, but workers accept only plain broadcasts from the adapter. ` +
      "Use @flotilla/socket.io/emitter in that service, or set FLOTILLA_ADAPTER=keep in all workers",
  );
}

/**
 * Some adapters get queries on the channel of their broadcasts, so old servers count this worker and expect its answer.
 * With this namespace, the adapter answers immediately, like a server without sockets or listeners.
 * @param {object} namespace
 */
function emptyViewOf(namespace) {
  const answer = (/** @type {unknown[]} */ args) => {
    const callback = args.at(-1);
    if (typeof callback === "function") callback();
  };
  const view = Object.create(namespace, { sockets: { value: new Map() }, _onServerSideEmit: { value: answer } });
  emptyNamespaces.add(view);
  return view;
}

class ReadingAdapter extends BridgedAdapter {
  /** @type {any} the application's adapter */
  #old;
  /** @type {unknown} the class or function that has created it */
  #OldAdapter;
  #worker;

  /**
   * @param {any} namespace
   * @param {import("../worker").Worker} worker
   */
  constructor(namespace, worker) {
    super(namespace, worker);
    this.#worker = worker;
    // An application can wrap the result of `io.adapter()`, and set that as its adapter.
    if (!emptyNamespaces.has(namespace)) this.readOldAdapter();
  }

  /**
   * Runs the application's adapter only while the worker runs. A job that imports the application does not subscribe,
   * and the adapter's timers do not keep a stopped worker alive.
   */
  readOldAdapter() {
    const OldAdapter = this.#worker.isStarted ? this.#worker.oldAdapter : undefined;
    if (OldAdapter === this.#OldAdapter) return;
    this.close();
    this.#OldAdapter = OldAdapter;
    if (OldAdapter) this.#subscribe(OldAdapter).catch(warnOfFailure);
  }

  /** @param {unknown} OldAdapter */
  async #subscribe(OldAdapter) {
    const old = createSubscriber(OldAdapter, emptyViewOf(this.nsp));
    if (!old.broadcast || old instanceof BridgedAdapter) return;
    this.#old = old;
    this.#worker.channel = channelOf(old);
    /** @type {(call: string) => (options: BroadcastOptions) => void} */
    const ignore = (call) => (options) => void (options.except?.has(SERVED) || warnOfUnreadCall(call));
    this.bridge(old, {
      broadcast: (packet, options) => this.#deliver(packet, options),
      broadcastWithAck: (_packet, options, reportClients) => {
        ignore("a broadcast with acks")(options);
        reportClients(0);
      },
      addSockets: ignore("socketsJoin()"),
      delSockets: ignore("socketsLeave()"),
      disconnectSockets: ignore("disconnectSockets()"),
    });
    old.on("error", warnOfFailure);
    await old.init();
  }

  /**
   * @param {import("../sockets/engine").Packet} packet
   * @param {BroadcastOptions} options
   */
  #deliver(packet, options) {
    // After a release, the next worker delivers the same broadcast to the sockets of this one.
    if (options.except?.has(SERVED) || this.#worker.dispatcher?.hasReleased) return;
    this.emitToClients(packet, options, this.ownHandles(options));
  }

  /** Never waits for the application's adapter, whose Redis may be unreachable. */
  close() {
    const old = this.#old;
    this.#old = this.#OldAdapter = undefined;
    // The application may have closed its clients already.
    Promise.try(() => old?.close()).catch(() => {});
  }
}

module.exports = { ReadingAdapter };
