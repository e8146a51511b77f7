// An application for python-socketio, through passing faults.

import { testRound } from "./rounds.mjs";

testRound("python");
