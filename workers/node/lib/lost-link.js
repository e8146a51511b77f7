// What a worker tells the next node and the user about a link that has ended without a handover.
"use strict";

const { CloseCode } = require("./websocket");

/** @import { Failure } from "./websocket" */
/** @typedef {{ replaces?: string, reset?: boolean }} LostLink fields of the next hello */

/** The reasons in the close frame of a node that may not commit what it has read. */
const STALLED_NODE = /declared dead|out of service/;

/**
 * @param {string | undefined} id `link` of the last `welcome`
 * @param {Failure} failure
 * @returns {LostLink}
 */
function lostLinkOf(id, { isReset, status }) {
  return { replaces: id, reset: isReset || status === CloseCode.ABNORMAL };
}

/**
 * @param {Failure} failure
 * @param {number} deadAfterMs
 * @returns {string} the end of the warning, which is empty unless the node has stalled
 */
function stallNote({ isStall, reason }, deadAfterMs) {
  if (!isStall && !STALLED_NODE.test(reason)) return "";
  return `. If that node has stalled for more than about ${deadAfterMs / 1000} s, the broadcasts that it got meanwhile can be lost`;
}

module.exports = { lostLinkOf, stallNote };
