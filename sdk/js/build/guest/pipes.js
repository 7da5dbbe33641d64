// The engine's own pipes leave an unhandled rejection after a failed write, even if the caller catches the error.

ReadableStream.prototype.pipeTo = async function (target, { preventAbort, preventCancel, preventClose, signal } = {}) {
  const reader = this.getReader();
  const writer = target.getWriter();
  const copy = async () => {
    signal?.throwIfAborted();
    for (let next = await reader.read(); !next.done; next = await reader.read()) await writer.write(next.value);
    if (!preventClose) await writer.close();
  };
  const aborted = new Promise((_, reject) => signal?.addEventListener("abort", () => reject(signal.reason)));
  try {
    await Promise.race([copy(), aborted, writer.closed.then(() => aborted)]);
  } catch (error) {
    await Promise.allSettled([preventAbort || writer.abort(error), preventCancel || reader.cancel(error)]);
    throw error;
  } finally {
    // The engine refuses this while a read is pending, which must not hide the error.
    await Promise.allSettled([writer, reader].map(async (lock) => lock.releaseLock()));
  }
};

ReadableStream.prototype.pipeThrough = function ({ readable, writable }, options) {
  if (this.locked || writable.locked) throw new TypeError("pipeThrough: expected streams without a reader or writer");
  this.pipeTo(writable, options).catch(() => {});
  return readable;
};
