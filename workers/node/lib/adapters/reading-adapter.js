// A worker's default adapter. If the application has set its own adapter, this one runs it only to receive the
// calls that other services publish there, and carries them out for this worker's sockets.
"use strict";

const { BridgedAdapter, SERVED, socketChanges } = require("./bridged-adapter");
const { checkAdapterObject } = require("./own-adapter");
const { channelOf } = require("../process/program");
const { createSubscriber, missesServerEvents, warnOfFailure } = require("./subscriptions");
const { printOnce } = require("../warnings");

/** @import { BroadcastOptions } from "../calls/adapter" */
/** @import { SocketHandle } from "../sockets/handle" */

/** @type {WeakSet<object>} the namespaces that the application's adapters get */
const emptyNamespaces = new WeakSet();

const UNREAD_BROADCAST =
  "Another service has sent a broadcast with acks through your adapter, but workers ignore it, because they do not publish the acks. " +
  "Run that service as a worker, or set FLOTILLA_ADAPTER=keep in all workers";

/**
 * Some adapters get queries on the channel of their broadcasts, so old servers count this worker and expect its answer.
 * With this namespace, the adapter answers immediately, like a server without sockets or listeners. A server-side event
 * without an ack is not a query, and reaches the application.
 * @param {any} namespace
 */
function emptyViewOf(namespace) {
  const receive = (/** @type {unknown[]} */ args) => {
    const callback = args.at(-1);
    if (typeof callback === "function") callback();
    else namespace._onServerSideEmit(args);
  };
  const view = Object.create(namespace, { sockets: { value: new Map() }, _onServerSideEmit: { value: receive } });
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
   * and the adapter's timers do not keep a stopped worker alive. Throws if that adapter can choose recipients.
   */
  readOldAdapter() {
    const OldAdapter = this.#worker.isStarted ? this.#worker.oldAdapter : undefined;
    if (OldAdapter === this.#OldAdapter) return;
    this.close();
    this.#OldAdapter = OldAdapter;
    if (!OldAdapter) return;
    let subscriber;
    try {
      subscriber = createSubscriber(OldAdapter, emptyViewOf(this.nsp));
    } catch (error) {
      return warnOfFailure(error);
    }
    const { adapter: old, isOfPackage } = subscriber;
    if (!old.broadcast) return;
    this.#old = old instanceof BridgedAdapter ? undefined : old;
    try {
      if (!isOfPackage) checkAdapterObject(old);
    } catch (error) {
      this.close();
      throw error;
    }
    if (this.#old) this.#subscribe(old).catch(warnOfFailure);
  }

  /** Whether the server-side events without acks that other servers publish arrive through the application's adapter. */
  get readsServerEvents() {
    return Boolean(this.#old) && !missesServerEvents(this.#old);
  }

  /** @param {any} old the application's adapter */
  async #subscribe(old) {
    this.#worker.channel = channelOf(old);
    this.bridge(old, {
      broadcast: (packet, options) => this.#receive(options, (handles) => this.emitToClients(packet, options, handles)),
      broadcastWithAck: (_packet, options, reportClients) => {
        if (!options.except?.has(SERVED)) printOnce("unread broadcast", UNREAD_BROADCAST);
        reportClients(0);
      },
      ...socketChanges((options, change) => this.#receive(options, change)),
    });
    old.on("error", warnOfFailure);
    await old.init();
  }

  /**
   * Carries out a call from the application's adapter, unless it is a worker's copy.
   * @param {BroadcastOptions} options
   * @param {(handles: SocketHandle[]) => void} run
   */
  #receive(options, run) {
    // After a release, the next worker carries out the same call for the sockets of this one.
    if (options.except?.has(SERVED) || this.#worker.dispatcher?.hasReleased) return;
    run(this.ownHandles(options));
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
