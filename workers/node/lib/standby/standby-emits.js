// With the placement "single", decides whether the broadcasts and changes of this worker reach the cluster.
"use strict";

class StandbyEmits {
  #isSingle = false;
  /** By the last lease. A standby stays one while it has no link. */
  isStandby = false;
  /** Unlike `Worker.hasSingleKey`, stays true while the close handlers of a handover run. */
  #holdsKey = false;
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** @param {import("../link/link").Welcome} welcome */
  linked({ placement }) {
    this.#isSingle = placement === "single";
    this.isStandby &&= this.#isSingle;
    this.#holdsKey = false;
  }

  get holdsKey() {
    return this.#holdsKey;
  }

  noteRole() {
    this.#holdsKey = this.#worker.hasSingleKey;
    this.isStandby = this.#isSingle && !this.#holdsKey;
  }

  /** Called before the frame `release`, after which another worker can be active. */
  noteRelease() {
    this.#holdsKey = false;
  }

  get isMuted() {
    return this.isStandby && this.#worker.options.standbyEmits !== "cluster";
  }

  /** A worker that is new, or has released the key, learns its role only from the first lease of its next link. */
  get mustWait() {
    const worker = this.#worker;
    if (this.#holdsKey && worker.link) return false;
    return this.#isSingle && worker.options.standbyEmits !== "cluster" && !this.isStandby && !worker.hasSingleKey;
  }

  /** @param {number} queued the frames that still wait for a link or a role */
  noteStop(queued) {
    if (queued === 0 || !this.mustWait) return;
    // `process.emitWarning` would come too late.
    console.error(
      `FlotillaWarning: This worker has stopped, and ${queued} queued emits or changes were not sent, because it was not the active worker. ` +
        "Emit before the close handlers end, and let timers check io.isActive()",
    );
  }
}

exports.StandbyEmits = StandbyEmits;
