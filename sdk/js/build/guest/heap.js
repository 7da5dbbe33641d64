// Lets objects use the job's memory. The engine would stop them at 32 MiB, and would let more garbage pile up than a
// small limit holds.
import { emptyNursery, find, words } from "./internals.js";

const MIB = 1 << 20;
/** A collection begins when a heap has grown by this factor since the last one, or since it had `BASE_BYTES`. */
const GROWTH = 1.5;
const BASE_BYTES = 4 * MIB;

/** Fields of `GCSchedulingTunables`, as offsets in words. */
const HEAP_MAX = 0;
const NURSERY_MAX = 2;
const CELLS_BASE = 3;
const FAST_GROWTH = 14;
const MALLOC_BASE = 18;
const LAST_DITCH_PAUSE = 30;
/** The two heaps of a `Zone`, for cells and for `malloc`, as offsets in words. */
const HEAPS = [
  { size: -4, threshold: 0 },
  { size: 3, threshold: 6 },
];

// Both are found by the engine's default values.
const [tunables] = find("its collector", 1, 32 * MIB, (at) => {
  return words[at + CELLS_BASE] === 27 * MIB && words[at + MALLOC_BASE] === 38 * MIB;
});
const zones = find("its zones", 3, Math.floor((32 * MIB) / 1.1), (at) => words[at + 1] === words[at] + 64 * MIB);

words[tunables + HEAP_MAX] = 0xffff_ffff;
words[tunables + NURSERY_MAX] = BASE_BYTES;
words[tunables + CELLS_BASE] = words[tunables + MALLOC_BASE] = BASE_BYTES;
words.set(new Uint32Array(Float64Array.of(GROWTH).buffer), tunables + FAST_GROWTH);
// Collect each time that the memory is full, and not once a minute.
words.set([0, 0], tunables + LAST_DITCH_PAUSE);

/** Ends the build. If it ended just before a collection, each job would begin with one. */
export function scheduleCollection() {
  emptyNursery();
  for (const zone of zones) {
    for (const { size, threshold } of HEAPS) words[zone + threshold] = words[zone + size] * GROWTH + BASE_BYTES;
  }
}
