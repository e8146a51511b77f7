// Development tools that have a Socket.IO server of their own, which is not the application's.
"use strict";

const TOOL_FILE =
  /[\\/]node_modules[\\/](browser-sync|browser-sync-ui|cypress|gatsby|karma|testem|webpack-dashboard)[\\/](?!.*node_modules)/;
/** Enough for the frames of this package, of Socket.IO, and of an instrumentation. */
const FRAMES = 12;

/** @param {string | null | undefined} file */
const isOfTool = (file) => TOOL_FILE.test(file ?? "");

/** Whether the code that creates a server now belongs to such a tool. */
function isCalledByTool() {
  // No tool has this package in an ES bundle.
  if (typeof __dirname !== "string") return false;
  const { stackTraceLimit } = Error;
  Error.stackTraceLimit = FRAMES;
  const frames = String(new Error().stack).split("\n").slice(1);
  Error.stackTraceLimit = stackTraceLimit;
  const packageFolder = __dirname.slice(0, -"lib/process".length);
  return isOfTool(frames.find((frame) => !frame.includes(packageFolder) && !/[\\/]socket\.io[\\/]/.test(frame)));
}

module.exports = { isCalledByTool, isOfTool };
