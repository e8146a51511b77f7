import { Server } from "socket.io";
import serve from "./shop.js";

serve(new Server());
