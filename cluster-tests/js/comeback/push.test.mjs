// Push with tokens, through passing faults.

import { testRound } from "./rounds.mjs";

testRound("push");
