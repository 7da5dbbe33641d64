// Lets objects use the job's memory. The engine would stop them at 32 MiB, and would let more garbage pile up than a
// small limit holds.
import { emptyNursery, find, memory, words } from "./internals.js";

const MIB = 1 << 20;
/** A collection begins when a heap has grown by this factor since the last one, or since it had `BASE_BYTES`. */
const GROWTH = 1.5;
const BASE_BYTES = 4 * MIB;
/** A smaller memory is far from the limit of a module. */
const CLEARED_MEMORY_BYTES_MIN = 24 * MIB;
const CLEARED_BLOCK_BYTES = 64 << 10;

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

/**
 * The parser frees many times the size of the bundle, and a module stores all memory that isn't zero. So this
 * fills the free memory with empty buffers until the memory grows, and then frees them.
 */
export function clearFreeMemory() {
  if (memory.buffer.byteLength < CLEARED_MEMORY_BYTES_MIN) return;

  freeParserMemory();

  const memoryBytes = memory.buffer.byteLength;
  const blocks = [];
  while (memory.buffer.byteLength === memoryBytes) blocks.push(new ArrayBuffer(CLEARED_BLOCK_BYTES));
  for (const block of blocks) block.transfer(0);

  // The buffers have raised the thresholds.
  scheduleCollection();
}

/** A full collection releases that memory. The engine then frees it together with the next long text that dies young. */
function freeParserMemory() {
  setThresholds(() => 0);
  emptyNursery();

  "a".repeat(4096).toUpperCase();
  emptyNursery();
}

/** If the build ended just before a collection, each job would begin with one. */
export function scheduleCollection() {
  emptyNursery();
  setThresholds((heapBytes) => heapBytes * GROWTH + BASE_BYTES);
}

/** @param {(heapBytes: number) => number} thresholdOf The size of a heap at which the next collection begins. */
function setThresholds(thresholdOf) {
  for (const zone of zones) {
    for (const { size, threshold } of HEAPS) words[zone + threshold] = thresholdOf(words[zone + size]);
  }
}
