// An application for npm's socket.io, through passing faults.

import { testRound } from "./rounds.mjs";

testRound("node");
