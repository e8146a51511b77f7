// The chat's client. It connects to a node, so its connection does not depend on a process of the chat.

import { io } from "./socket.io.esm.min.js";

const [status, log, form, input] = ["#status", "#log", "form", "input"].map((name) => document.querySelector(name));
const node = await (await fetch("node")).json();
const socket = io(node.url, { autoConnect: false });
let disconnects = 0;

function show(text, remark) {
  const line = document.createElement("p");
  line.append(text, Object.assign(document.createElement("small"), { textContent: remark }));
  log.append(line);
  line.scrollIntoView();
}

socket.on("connect", () => {
  status.textContent = `Connected to node ${node.name}. Disconnects so far: ${disconnects}.`;
  input.placeholder = input.ariaLabel = "Your message";
});
socket.on("disconnect", (reason) => {
  disconnects += 1;
  status.textContent = `Disconnected: ${reason}.`;
});
socket.on("connect_error", (error) => (status.textContent = error.message));
socket.on("notice", (text) => show("", text));
socket.on("said", ({ name, text, number, pid }) => show(`${name}: ${text}`, `message ${number}, process ${pid}`));

form.addEventListener("submit", (event) => {
  event.preventDefault();
  if (socket.active) {
    socket.emit("say", input.value);
  } else {
    socket.auth = { name: input.value };
    socket.connect();
  }
  form.reset();
});
input.disabled = false;
input.focus();
