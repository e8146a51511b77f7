// Adds the flag `direct` to Socket.IO's broadcast operators and namespaces, and describes it for sockets and servers.
"use strict";

const official = require("../official");

/**
 * An application can still assign a value of its own.
 * @param {(this: any) => unknown} get
 * @returns {PropertyDescriptor}
 */
const replaceable = (get) => ({
  configurable: true,
  get,
  set(value) {
    Object.defineProperty(this, "direct", { value, writable: true, enumerable: true, configurable: true });
  },
});

const DIRECT_OF_SOCKET = replaceable(function () {
  this.flags.direct = true;
  return this;
});

/** A server has the flag of its main namespace. */
const DIRECT_OF_NAMESPACE = replaceable(function () {
  return this.except([]).direct;
});

const DIRECT_OF_OPERATOR = replaceable(function () {
  return new this.constructor(this.adapter, this.rooms, this.exceptRooms, { ...this.flags, direct: true });
});

// Socket.IO exports only the type of its operator.
const operator = Object.getPrototypeOf(official.Namespace.prototype.except.call({}, []));

Object.defineProperty(operator, "direct", DIRECT_OF_OPERATOR);
Object.defineProperty(official.Namespace.prototype, "direct", DIRECT_OF_NAMESPACE);

module.exports = { DIRECT_OF_NAMESPACE, DIRECT_OF_SOCKET };
