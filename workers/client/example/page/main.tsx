// Shows the chat while the user is logged in, and otherwise the login.

import { useEvent, useRoom, useStatus } from "@flotilla/client/react";
import { StrictMode, useState } from "react";
import { createRoot } from "react-dom/client";
import { Access } from "./Access";
import { login, type Login } from "./api";
import { Chat } from "./Chat";
import { Devices } from "./Devices";
import { LoginForm } from "./LoginForm";
import { Members } from "./Members";
import { client } from "./realtime";

const PRIVATE_ROOM = "board";
const ROOMS = ["general", "design", "random", PRIVATE_ROOM];

function App({ login }: { login: Login }) {
  const { status, reason } = useStatus(client);
  const [name, setName] = useState(ROOMS[0]);
  const [hasPanel, setPanel] = useState(false);
  const room = `chat:${name}`;
  const isRefused = useRoom(client, room).status === "refused";
  // The client tries a refused room again with its next token.
  useEvent(client, "invited", client.refresh);

  if (status === "ended") {
    return <LoginForm notice={reason?.code === "LoggedOut" ? "This device has been logged out." : reason?.message} />;
  }
  return (
    <div className="app" data-panel={hasPanel}>
      <header>
        <h1>Flotilla chat</h1>
        <span className="status" role="status" data-status={status}>
          {status === "connected" ? "Connected" : "Connecting…"}
        </span>
        <button className="panel-switch" aria-expanded={hasPanel} onClick={() => setPanel(!hasPanel)}>
          {hasPanel ? "Chat" : "People"}
        </button>
        <nav aria-label="Rooms">
          {ROOMS.map((other) => (
            <button key={other} aria-current={other === name} onClick={() => setName(other)}>
              # {other}
            </button>
          ))}
        </nav>
      </header>
      {isRefused ? (
        <main data-room="refused">
          <p className="empty"># {name} is private. Ask a member to invite you.</p>
        </main>
      ) : (
        <Chat key={room} room={room} name={name} user={login.user} />
      )}
      <aside>
        {!isRefused && <Members room={room} user={login.user} />}
        {!isRefused && name === PRIVATE_ROOM && <Access room={room} user={login.user} />}
        <Devices current={login.device} />
      </aside>
    </div>
  );
}

createRoot(document.getElementById("root")!).render(
  <StrictMode>{login ? <App login={login} /> : <LoginForm />}</StrictMode>,
);
