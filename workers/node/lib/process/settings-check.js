// Decides what follows if the application's path, parser or recovery differs from the nodes' settings: an exit, a warning, or new settings.
"use strict";

const { blockOf, findDifferences, warnOfIgnoredOptions } = require("./node-settings");
const { performance } = require("../timers");
const { printNotice, printWarning, warn, warnOnce } = require("../warnings");

/** @import { Difference, Table } from "./node-settings" */
/**
 * @typedef {{ path: string, settings: Table }} NodeSettings
 * @typedef {NodeSettings & { written: string[], trial: boolean }} Offer the frame `settings`
 */

/** How long `flotilla try` may take to restart its nodes, before the worker warns that it has no link. */
const RESTART_MS = 60_000;
const PASTE = "Add this to the settings of all nodes";

/** @param {Difference[]} differences */
const optionsOf = (differences) => [...new Set(differences.map(({ option }) => option))].join(", ");

/**
 * @param {NodeSettings} node
 * @returns {Table}
 */
const settingsOf = ({ path, settings }) => ({ ...settings, "engine.path": path.replace(/\/$/, "") });

class SettingsCheck {
  /** Whether no node has welcomed this worker yet. Only then can a difference end it. */
  isDue = true;
  /** @type {Set<string>} the settings that the user has chosen */
  #written = new Set();
  #isTrial = false;
  /** By `performance.now()`. */
  #restartEndsAt = 0;
  #reportedBlock = "";
  #worker;

  /** @param {import("../worker").Worker} worker */
  constructor(worker) {
    this.#worker = worker;
  }

  /** Whether `flotilla try` may be restarting its nodes with this worker's options. */
  get expectsRestart() {
    // Another process of the application can cause the restart before this one has reached a node.
    if (process.env.FLOTILLA_TRY_FOLDER) this.#restartEndsAt ||= performance.now() + RESTART_MS;
    return this.isDue && performance.now() < this.#restartEndsAt;
  }

  /**
   * @param {URL} url
   * @param {Offer} offer
   * @returns {{ block?: string, refusal?: string }} the settings that the node must have, or why the worker exits
   */
  answer({ host }, offer) {
    this.#written = new Set(offer.written);
    this.#isTrial = offer.trial;
    const differences = this.#differences(settingsOf(offer)).filter(
      ({ key, isBinding }) => isBinding || !this.#written.has(key),
    );
    const essential = differences.filter(({ isRemark }) => !isRemark);
    // `flotilla try` restarts its nodes with the block, but never replaces a setting that the user has written.
    if (offer.trial && !essential.some(({ key }) => this.#written.has(key))) {
      this.#restartEndsAt ||= performance.now() + RESTART_MS;
      // The block must stay the same when the nodes run with it, so all other keys count as their defaults.
      const own = Object.entries(offer.settings).filter(([key]) => /^(recovery_exceptions$|namespaces\.)/.test(key));
      return { block: blockOf(this.#unwritten(Object.fromEntries(own)).filter(({ isRemark }) => !isRemark)) };
    }
    if (essential.length === 0) return { block: "" };
    const cause = `The node at ${host} lacks the settings for these options of Socket.IO: ${optionsOf(essential)}`;
    return { refusal: `${cause}. ${PASTE}, and restart them:\n\n${blockOf(differences)}\n` };
  }

  /**
   * Reports the differences that remain when a node has welcomed the worker.
   * @param {URL} url
   * @param {NodeSettings} welcome
   */
  report({ host }, welcome) {
    const { givenOptions, options } = this.#worker;
    const settings = settingsOf(welcome);
    if (options.keepsAdapter && givenOptions.connectionStateRecovery)
      warnOnce("recovery", "connectionStateRecovery has no effect for moved clients while FLOTILLA_ADAPTER is keep");
    warnOfIgnoredOptions(givenOptions);
    if (this.isDue) this.#reportOverridden(settings);
    this.isDue = false;

    const block = blockOf(this.#unwritten(settings));
    if (block === "" || block === this.#reportedBlock) return;
    this.#reportedBlock = block;
    const differsNow = this.#unwritten(settings, { withDynamic: false }).length > 0;
    const message = `Options of Socket.IO differ from the settings of the node at ${host}. ${PASTE}:\n\n${block}\n`;
    if (differsNow) warn(message);
    else if (this.#isTrial) printNotice(`in production, the nodes also need this setting:\n\n${block}\n`);
    else printWarning(message);
  }

  /** @param {Table} settings */
  #reportOverridden(settings) {
    const { givenOptions } = this.#worker;
    const overridden = this.#differences(settings).filter(({ key, isRemark }) => !isRemark && this.#written.has(key));
    const skipIsIgnored =
      givenOptions.connectionStateRecovery?.skipMiddlewares &&
      Object.values(settings).some((value) => value?.skip_middlewares === false);
    const names = [optionsOf(overridden), skipIsIgnored && "skipMiddlewares"].filter(Boolean).join(", ");
    if (names) printNotice(`the settings of the nodes replace these options of Socket.IO: ${names}`);
  }

  /** @param {Table} settings */
  #differences(settings, { withDynamic = true } = {}) {
    const { givenOptions, options, server } = this.#worker;
    const dynamic = withDynamic && server.parentNsps.size > 0 ? ["*"] : [];
    // A kept adapter has no recovery in any namespace.
    const namespaces = options.keepsAdapter ? [] : [...server._nsps.keys(), ...dynamic];
    return findDifferences(givenOptions, namespaces, settings);
  }

  /** @type {(settings: Table, options?: { withDynamic: boolean }) => Difference[]} */
  #unwritten = (settings, options) => this.#differences(settings, options).filter(({ key }) => !this.#written.has(key));
}

exports.SettingsCheck = SettingsCheck;
