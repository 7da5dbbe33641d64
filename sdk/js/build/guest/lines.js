/**
 * Reads the table that ../lines.js writes.
 * @param {Uint8Array} table
 * @returns {(line: number, column: number) => string} `file:line` for a position in the bundle, counted from 1.
 */
export function locator(table) {
  const { buffer } = new Uint8Array(table);
  const count = new Uint32Array(buffer, 0, 1)[0];
  const rows = new Uint32Array(buffer, 4, count * 4);
  const files = JSON.parse(new TextDecoder().decode(table.subarray(4 + rows.byteLength)));
  return (line, column) => {
    let [low, high] = [0, count];
    while (high - low > 1) {
      const middle = (low + high) >> 1;
      if ((rows[middle * 4] + 1 - line || rows[middle * 4 + 1] + 1 - column) <= 0) low = middle;
      else high = middle;
    }
    return `${files[rows[low * 4 + 2]]}:${rows[low * 4 + 3] + 1}`;
  };
}
