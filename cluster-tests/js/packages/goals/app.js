// An application for one process. It loads its goals at the start, and saves all of them before each ack.

const { appendFileSync, existsSync, mkdirSync, readFileSync, renameSync, writeFileSync } = require("node:fs");
const { createServer } = require("node:http");
const { Server } = require("socket.io");

mkdirSync("logs", { recursive: true });
appendFileSync("logs/starts", `${process.pid}\n`);

const FILE = `${process.env.DATA ?? "db"}/goals.json`;
const goals = existsSync(FILE) ? JSON.parse(readFileSync(FILE, "utf8")) : [];

const server = createServer((_request, response) => response.end(`${goals.length} goals`));
new Server(server).on("connection", (socket) => {
  socket.on("goal", (id, ack) => {
    goals.push(id);
    writeFileSync(`${FILE}.partial`, JSON.stringify(goals));
    renameSync(`${FILE}.partial`, FILE);
    ack();
  });
});
server.listen(process.env.PORT);
