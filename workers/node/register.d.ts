// Gives the types of `socket.io` the additions of this package: `import "@flotilla/socket.io/register"`.
import "./index.js";
