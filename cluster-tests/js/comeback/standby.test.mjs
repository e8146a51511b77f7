// One active worker and a standby, through passing faults.

import { testRound } from "./rounds.mjs";

testRound("standby");
