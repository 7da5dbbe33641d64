// Makes a large module smaller. The parser uses many times the size of the bundle, and a module stores all memory
// that isn't zero, even if it is free.

const MIB = 1 << 20;
/** A smaller memory fits into a module as it is, and the garbage would make it grow. */
const MEMORY_BYTES_MIN = 64 * MIB;
/** Enough for several collections. */
const GARBAGE_BYTES = 96 * MIB;
/** About half of the memory is free after them. */
const FILLED_SHARE = 0.6;
const BLOCK_BYTES = 64 << 10;
const TEXT_BYTES = 4 << 10;

/** @param {number} memoryBytes The size of the memory after parsing. */
export function clearFreeMemory(memoryBytes) {
  if (memoryBytes < MEMORY_BYTES_MIN) return;

  makeGarbage();
  fillWithZeros(memoryBytes * FILLED_SHARE);
  makeGarbage();
}

/** Drops buffers and texts, so that the engine collects. Buffers alone don't always free the parser's memory. */
function makeGarbage() {
  const decoder = new TextDecoder();

  for (let bytes = 0; bytes < GARBAGE_BYTES; bytes += BLOCK_BYTES) {
    const block = new ArrayBuffer(BLOCK_BYTES);
    if (bytes % MIB === 0) decoder.decode(block.slice(0, TEXT_BYTES));
  }
}

/**
 * It holds blobs, because so many live buffers would put off the next collection.
 * @param {number} bytes
 */
function fillWithZeros(bytes) {
  const zeros = new ArrayBuffer(BLOCK_BYTES);
  const blobs = [];
  while (blobs.length * BLOCK_BYTES < bytes) blobs.push(new Blob([zeros]));
}
