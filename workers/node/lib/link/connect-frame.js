// Decodes the frame `connect` into named fields.
"use strict";

const { Origin } = require("../sockets/life-cycle");
const { NOTES_KEY } = require("../data/saved-data");

const Stage = { NEW: 0, CONNECTED: 1, RECOVERED: 2 };

class Connect {
  /** @param {import("./frames").FrameOf<"connect">} frame */
  constructor([, number, connectionNumber, id, namespace, stage, auth, connection, rooms, data, session, details]) {
    this.number = number;
    this.connectionNumber = connectionNumber;
    this.id = id;
    this.namespace = namespace;
    this.auth = auth;
    this.connection = connection;
    this.rooms = rooms;
    this.data = data;
    this.session = session;
    /** Set if the node waits for `admit` at a recovery. */
    this.check = details?.check;
    /** Whether the client's node has recovery for this namespace. */
    this.hasRecovery = details?.recovery === true;
    /** Names this connection of the socket, for calls on a later link. */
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
