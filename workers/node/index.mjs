import flotilla from "./index.js";

export const { Server, Namespace, Socket } = flotilla;
