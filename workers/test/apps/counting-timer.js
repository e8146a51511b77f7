// Broadcasts rising numbers from a timer, as the event EVENT, and prints each of them.
"use strict";

const io = new (require("@flotilla/socket.io").Server)();
let count = 0;
io.start().then(() => {
  console.log("ready");
  setInterval(() => {
    io.emit(String(process.env.EVENT), ++count);
    console.log(`sent ${count}`);
  }, 20);
});
