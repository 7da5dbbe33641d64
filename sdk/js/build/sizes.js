// Names the packages that make a module large.
import { packageOf } from "./refusals.js";

/** Less code doesn't come near the limits of a module. */
const LARGE_BYTES = 3_000_000;
const NAMED_MAX = 5;

/**
 * The note for a failed build, if its bundle is large.
 * @param {Record<string, { bytesInOutput: number }>} files
 */
export function sizeNote(files) {
  /** @type {Map<string, number>} */
  const sizes = new Map();
  let totalBytes = 0;
  for (const [file, { bytesInOutput }] of Object.entries(files)) {
    const name = packageOf(file)?.[1] ?? file;
    sizes.set(name, (sizes.get(name) ?? 0) + bytesInOutput);
    totalBytes += bytesInOutput;
  }
  if (totalBytes < LARGE_BYTES) return undefined;

  const largest = [...sizes].sort((a, b) => b[1] - a[1]).slice(0, NAMED_MAX);
  const list = largest.map(([name, bytes]) => `${name} (${Math.round(bytes / 1000)} kB)`).join(", ");
  const remedy = "If the module is too large or out of memory, move some handlers into a second project.";
  return `the largest parts of the bundle are ${list}.\n  ${remedy}`;
}
