// All the glue between the page and the cluster.

import { connect } from "@flotilla/client";
import { authorization, type Message } from "./api";

type ServerEvents = { said(message: Message): void; devices(): void; invited(): void; access(): void };
type ClientEvents = { say(room: string, text: string): void };
type Shapes = { published: { typing: void } };

export const client = connect<ServerEvents, ClientEvents, Shapes>(import.meta.env.VITE_NODES.split(","), {
  privateRooms: true,
  async token(signal, { rooms }) {
    const body = JSON.stringify({ rooms });
    const response = await fetch("/api/token", { method: "POST", headers: authorization, body, signal });
    if (response.status === 401) return null; // The user has logged out.
    if (!response.ok) throw new Error(`status ${response.status}`); // The client tries again.
    return response.text();
  },
});
