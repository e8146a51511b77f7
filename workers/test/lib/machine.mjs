// The disk, the clock and the routes of one node.

import { execFileSync } from "node:child_process";
import { closeSync, openSync, readFileSync, readdirSync, writeFileSync, writeSync } from "node:fs";
import { join } from "node:path";
import { fileURLToPath } from "node:url";
import { crc32 } from "node:zlib";
import { portOf } from "./routes.mjs";

/** The fields of `faults` in machine.c. */
const [SYNC, CLOCK, FULL, SKIP] = [0, 1, 2, 3];

const [SECTOR_BYTES, HEAD_BYTES] = [512, 12];

/** Zeros may follow the records in a file of the log. @param {Buffer} content */
function endOfRecords(content) {
  let end = "flotlog1".length;
  while (end + HEAD_BYTES <= content.length && content.readUInt32LE(end) > 0)
    end += HEAD_BYTES + content.readUInt32LE(end);
  return end;
}

/** With `MANY_CORES=1`, each machine seems to have 64 cores. */
export const HAS_MANY_CORES = process.env.MANY_CORES === "1";

/** Compiles machine.c, and returns the path of the library. @param {string} directory */
export function buildShim(directory) {
  const library = join(directory, "machine.so");
  execFileSync("cc", [
    "-shared",
    "-fPIC",
    "-Wall",
    ...(HAS_MANY_CORES ? ["-DCORES=64"] : []),
    "-o",
    library,
    fileURLToPath(new URL("machine.c", import.meta.url)),
    "-ldl",
  ]);
  return library;
}

export class Machine {
  #faults;

  /** @param {string} shim @param {string} dataDir @param {{proxy: string, target: string}[]} routes the node reaches each target through its proxy */
  constructor(shim, dataDir, routes) {
    this.#faults = new Float64Array([
      0,
      0,
      0,
      0,
      ...routes.flatMap(({ proxy, target }) => [portOf(target), portOf(proxy)]),
      0,
      0,
    ]);
    this.dataDir = dataDir;
    this.env = { LD_PRELOAD: shim, MACHINE_FAULTS: `${dataDir}.faults` };
    writeFileSync(this.env.MACHINE_FAULTS, this.#faults);
  }

  #set(field, value) {
    this.#faults[field] = value;
    // The node has mapped the file, and would crash if it were truncated.
    writeFileSync(this.env.MACHINE_FAULTS, this.#faults, { flag: "r+" });
  }

  /** @param {number} seconds `Infinity` is a hung disk @param {() => Promise<unknown>} during */
  delaySyncs(seconds, during) {
    this.#set(SYNC, seconds);
    return during().finally(() => this.#set(SYNC, 0));
  }

  /** @param {number} seconds @param {() => Promise<unknown>} during */
  shiftClock(seconds, during) {
    this.#set(CLOCK, seconds);
    return during().finally(() => this.#set(CLOCK, 0));
  }

  /** All nodes share the real disk with other programs, which can make it slow for all of them. */
  skipRealSyncs() {
    this.#set(SKIP, 1);
  }

  /** @param {() => Promise<unknown>} during */
  fillDisk(during) {
    this.#set(FULL, 1);
    return during().finally(() => this.#set(FULL, 0));
  }

  /** Appends a record to the log of a stopped node. It has its full length, but its last sectors are zeros. @param {number} sectors */
  tearWrite(sectors) {
    const directory = join(this.dataDir, "log");
    const file = join(
      directory,
      readdirSync(directory)
        .filter((name) => name.endsWith(".wal"))
        .sort()
        .at(-1),
    );
    const end = endOfRecords(readFileSync(file));
    const written = SECTOR_BYTES - (end % SECTOR_BYTES);
    const record = Buffer.alloc(written + sectors * SECTOR_BYTES, "unsynced");
    record.writeUInt32LE(record.length - HEAD_BYTES, 0);
    record.writeUInt32LE(crc32(record.subarray(0, 4)), 4);
    record.writeUInt32LE(crc32(record.subarray(HEAD_BYTES)), 8);
    const descriptor = openSync(file, "r+");
    writeSync(descriptor, record.fill(0, written), 0, record.length, end);
    closeSync(descriptor);
  }
}
