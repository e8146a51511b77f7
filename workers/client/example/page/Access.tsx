// The users who may enter a private room. Each of them can invite and remove others.

import { useEvent, useRoom } from "@flotilla/client/react";
import { useState } from "react";
import { post, useLoad } from "./api";
import { client } from "./realtime";

export function Access({ room, user }: { room: string; user: string }) {
  const [users, setUsers] = useState<string[]>([]);
  const [failure, setFailure] = useState<string>();
  const [changes, setChanges] = useState(0);
  const countChange = () => setChanges((count) => count + 1);

  const { epoch } = useRoom(client, room);
  useEvent(client, "access", countChange);
  useLoad(`access?room=${room}`, epoch && epoch + changes, setUsers);

  function change(action: "invite" | "remove", other: string) {
    setFailure(undefined);
    post(action, { room, user: other }).then(countChange, (error) => setFailure(error.message));
  }

  return (
    <section>
      <h2>Private · who may enter</h2>
      <ul aria-label="Access">
        {users.map((other) => (
          <li key={other}>
            <div>
              <b>{other}</b>
            </div>
            {other !== user && (
              <button aria-label={`Remove ${other}`} onClick={() => change("remove", other)}>
                Remove
              </button>
            )}
          </li>
        ))}
      </ul>
      <form action={(fields) => change("invite", String(fields.get("user")))}>
        <input
          name="user"
          aria-label="Name to invite"
          placeholder="Name"
          required
          maxLength={24}
          pattern=".*\S.*"
          autoComplete="off"
        />
        <button>Invite</button>
      </form>
      {failure && <p role="alert">{failure}</p>}
    </section>
  );
}
