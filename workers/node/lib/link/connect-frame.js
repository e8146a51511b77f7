// Decodes the frame `connect` into named fields.
"use strict";

const { Origin } = require("../sockets/life-cycle");
const { NOTES_KEY } = require("../data/saved-data");

const Stage = { NEW: 0, CONNECTED: 1, RECOVERED: 2 };

class Connect {
  /** @param {any[]} frame */
  constructor([, number, connectionNumber, id, namespace, stage, auth, connection, rooms, data, session, details]) {
    /** @type {number} */
    this.number = number;
    /** @type {number} */
    this.connectionNumber = connectionNumber;
    /** @type {string} */
    this.id = id;
    /** @type {string} */
    this.namespace = namespace;
    /** @type {Record<string, unknown> | null} */
    this.auth = auth;
    /** @type {import("../sockets/engine").ConnectionDetails} */
    this.connection = connection;
    /** @type {string[]} */
    this.rooms = rooms;
    this.data = data;
    this.session = session;
    /** @type {"optional" | "required" | null | undefined} set if the node waits for `admit` at a recovery */
    this.check = details?.check;
    /** Whether the client's node has recovery for this namespace. */
    this.hasRecovery = details?.recovery === true;
    /** @type {string | null} names this connection of the socket, for calls on a later link */
    this.claim = details?.claim ?? null;
    /** The node uses one stage for a recovery and for a handover. */
    this.recovered = stage === Stage.RECOVERED;
    this.origin = this.#originAt(stage);
  }

  /** @param {number} stage */
  #originAt(stage) {
    if (stage !== Stage.RECOVERED) return stage === Stage.NEW ? Origin.NEW : Origin.UNSERVED;
    const notes = this.data?.[NOTES_KEY];
    if (this.check || (this.auth?.pid && notes?.connection !== this.connection.id)) return Origin.RECOVERED;
    return notes?.isConnecting ? Origin.UNSERVED : Origin.TAKEN_OVER;
  }
}

exports.Connect = Connect;
