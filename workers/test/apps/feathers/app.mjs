// An application on Feathers that knows nothing of Flotilla. Clients log in by a call, and the process remembers that.

import { once } from "node:events";
import { json } from "node:stream/consumers";
import { feathers } from "@feathersjs/feathers";
import socketio from "@feathersjs/socketio";

const app = feathers().configure(socketio());

app.use("logins", {
  async create({ name }, { connection }) {
    connection.user = name;
    app.io.sockets.sockets.get(connection.socketId).join("members");
    return { pid: process.pid };
  },
});

app.use("notes", {
  async create({ text, isSlow }, { connection: { user, socketId } }) {
    if (!user) throw new Error("not logged in");
    if (isSlow) {
      app.io.to(socketId).emit("begun");
      await once(process, "SIGUSR2");
    }
    app.io.to("members").emit("note", `${user}: ${text}`);
    return { user };
  },
});

const messages = [];
app.use("messages", { create: async (data) => messages[messages.push({ ...data, id: messages.length }) - 1] });
app.on("connection", (connection) => app.channel("all").join(connection));
app.service("messages").publish(() => app.channel("all"));

const server = await app.listen(Number(process.env.PORT ?? 0), process.env.HOST ?? "127.0.0.1");
// Its REST transport.
server.on("request", async (request, response) => {
  if (request.url.startsWith("/socket.io/")) return;
  const service = app.service("messages");
  response.end(JSON.stringify(request.method === "POST" ? await service.create(await json(request)) : messages));
});
app.io.use((socket, next) => {
  socket.feathers.socketId = socket.id;
  next();
});
// Applications often end like this. The handover must come first.
for (const signal of ["SIGTERM", "SIGINT"]) process.on(signal, () => process.exit(0));
if (!server.listening) await once(server, "listening");
console.log(`port ${server.address().port}\nready`);
