// Rewrites the bindings that componentize-js generates. They suit a compiler, and in an interpreter each call counts.
// A change of this file makes every machine build and compile a new engine.

/**
 * `mapped` keeps views of the whole memory. `lowerText` replaces a loop over each character.
 * `freeFrom` frees the arguments of a host call, which the engine would keep until the job ends. Each `$dealloc`
 * searches all allocations, so `allocate` packs small arguments into blocks.
 */
const HELPERS = `
let buffer, bytes, words, view;
function mapped(pointer) {
  if (buffer === $memory.buffer) return pointer;
  buffer = $memory.buffer;
  bytes = new Uint8Array(buffer);
  words = new Uint32Array(buffer);
  view = new DataView(buffer);
  return pointer;
}
const blocks = [];
let blockNext = 0, blockEnd = 0;
function allocate(size) {
  const aligned = size + 8 - (size & 7);
  if (aligned > blockEnd - blockNext) {
    const blockSize = aligned > 1024 ? aligned : 1024;
    blocks[blocks.length] = blockNext = mapped($realloc(0, 0, 8, blockSize));
    blockEnd = blockNext + blockSize;
  } else if (buffer !== $memory.buffer) mapped();
  return (blockNext += aligned) - aligned;
}
function freeFrom(first) {
  while (blocks.length > first) $dealloc(blocks.pop());
  blockNext = blockEnd = 0;
}
let textBytes;
function lowerText(text) {
  if (typeof text !== "string") throw new TypeError("expected a string, got " + typeof text);
  const encoded = TEXT_ENCODER_UTF8.encode(text);
  textBytes = encoded.length;
  const pointer = allocate(textBytes);
  bytes.set(encoded, pointer);
  return pointer;
}`;

/** @type {[RegExp, string][]} */
const REWRITES = [
  // A text is a value and no document, so a leading U+FEFF belongs to it.
  [/new TextDecoder\(\)/g, 'new TextDecoder("utf-8", { ignoreBOM: true })'],
  [/^\s*_debugLog\([\s\S]*?\);$/gm, ""],
  // Most jobs read neither of their two lists, `meta` and `facts`.
  [
    /var len(\d+) = \S+\(arg0 .*\s*var base\1 [\s\S]*?\$dealloc\(base\1,.*/g,
    "var list$1, lift$1 = () => { $& return result$1; };",
  ],
  [/(meta|facts): result(\d+)/g, "get $1() { return list$2 ??= lift$2(); }"],
  [/^function import_.*\{$/gm, "$& const firstBlock = blocks.length;"],
  [/\$import_[\w$]+\(.*\);$/gm, "$&\nfreeFrom(firstBlock);"],
  // The engine has freed the result of the previous export.
  [/async function export_.*\{/g, "$& blocks.length = blockNext = blockEnd = 0;"],
  // Only these three bring pointers, which may be beyond the views because the memory has grown.
  [/= \$realloc\(0, 0, \d, /g, "= allocate("],
  [/= (\$import_[\w$]+\(.*\));/g, "= mapped($1);"],
  [/async function (export_[\w$]+)(.*\{)/g, "globalThis.$1 = $1; $& mapped();"],
  [/dataView\(\$memory\)\.getUint8\((\w+ \+ \d+), true\)/g, "bytes[$1]"],
  [/dataView\(\$memory\)\.getUint32\((\w+ \+ \d+), true\)/g, "words[$1 >>> 2]"],
  [/dataView\(\$memory\)\.setInt8\((\w+ \+ \d+), (.*), true\)/g, "bytes[$1] = $2"],
  [/dataView\(\$memory\)\.setUint32\((\w+ \+ \d+), (.*), true\)/g, "words[$1 >>> 2] = $2"],
  [/BigInt\.asUintN\(64, BigInt\(dataView\(\$memory\)\.getBigInt64(\(.*?\))\)\)/g, "view.getBigUint64$1"],
  [/dataView\(\$memory\)/g, "view"],
  [
    /new Uint8Array\(\$memory\.buffer\.slice\((\w+), \1 \+ (\w+) \* 1\)\)/g,
    "new Uint8Array(new Uint8Array(buffer, $1, $2))",
  ],
  [/\$memory\.buffer/g, "buffer"],
  [/var encodeRes = _utf8AllocateAndEncode\((\w+),.*\s*(var \w+)= encodeRes\.ptr/g, "$2 = lowerText($1)"],
  [/encodeRes\.len/g, "textBytes"],
  [/var \[(\w+), (\w+)\] =/g, "var { 0: $1, 1: $2 } ="],
];

/** @param {string} generated */
export function faster(generated) {
  const code = REWRITES.reduce((code, [pattern, text]) => code.replace(pattern, text), generated);
  // The variables of a function are found faster than globals.
  const shared = "Object.assign(globalThis, { bindExports, $memory });";
  return `(({ Array, BigInt, Uint8Array }) => {${code}\n${HELPERS}\n${shared}})(globalThis);`;
}
