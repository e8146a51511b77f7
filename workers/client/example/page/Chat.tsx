// The messages of one room, and the field for a new one.

import type { ClientError } from "@flotilla/client";
import { useEvent, useRoom } from "@flotilla/client/react";
import { useRef, useState, type SyntheticEvent } from "react";
import { useLoad, type Message } from "./api";
import { Avatar } from "./Members";
import { client } from "./realtime";
import { Typing } from "./Typing";

interface Draft {
  id: string;
  text: string;
  cancel(): void;
  failure?: ClientError;
}

const TIME = new Intl.DateTimeFormat(undefined, { timeStyle: "short" });

export function Chat({ room, name, user }: { room: string; name: string; user: string }) {
  const { status, epoch, publish } = useRoom(client, room);
  const [bySeq, setBySeq] = useState(new Map<number, Message>());
  const [drafts, setDrafts] = useState<Draft[]>([]);
  const [text, setText] = useState("");
  const typedAt = useRef(0);

  // Join, then load. A message can arrive both ways, so merge by its number.
  const add = (list: Message[]) => setBySeq((old) => new Map([...old, ...list.map((it) => [it.seq, it] as const)]));
  useEvent(client, "said", (message) => message.room === room && add([message]));
  useLoad(`messages?room=${room}`, epoch, add);

  function type(value: string) {
    setText(value);
    if (Date.now() - typedAt.current < 1000) return;
    typedAt.current = Date.now();
    publish("typing");
  }

  function submit(event: SyntheticEvent) {
    event.preventDefault();
    if (!text.trim()) return;
    const sending = client.send("say", room, text);
    const { id, cancel } = sending;
    setDrafts((old) => [...old, { id, text, cancel }]);
    sending.catch((failure) => setDrafts((old) => old.map((it) => (it.id === id ? { ...it, failure } : it))));
    setText("");
  }

  const messages = [...bySeq.values()].sort((one, other) => one.seq - other.seq);
  const stored = new Set(messages.map((it) => it.id));
  return (
    <main data-room={status}>
      <div className="scroller">
        <ol className="messages" aria-label="Messages">
          {messages.map((it, index) => (
            <li key={it.seq} data-own={it.user === user} data-follows={messages[index - 1]?.user === it.user}>
              <Avatar user={it.user} />
              <div className="sender">
                <b>{it.user}</b> <time>{TIME.format(it.at)}</time>
              </div>
              <p>{it.text}</p>
            </li>
          ))}
          {drafts
            .filter((it) => !stored.has(it.id))
            .map(({ id, text, cancel, failure }) => (
              <li key={id} data-own data-follows data-draft={failure ? "failed" : "sending"}>
                <p>{text}</p>
                <small>
                  {failure ? (failure.mayHaveHappened ? "Not confirmed" : "Not sent") : "Sending…"}
                  {!failure && <button onClick={cancel}>Cancel</button>}
                </small>
              </li>
            ))}
        </ol>
        {messages.length + drafts.length === 0 && status === "joined" && <p className="empty">No messages yet.</p>}
      </div>
      <Typing room={room} user={user} />
      <form className="composer" onSubmit={submit}>
        <input
          aria-label="Message"
          placeholder={`Message # ${name}`}
          maxLength={1000}
          autoComplete="off"
          value={text}
          onChange={(event) => type(event.target.value)}
        />
        <button className="primary">Send</button>
      </form>
    </main>
  );
}
