// Reads the rules of all time zones from Node.js.
/** @import { Zone, Zones } from "../guest/intl/tables.js" */
import { readFileSync } from "node:fs";
import { FIRST_SECOND, LAST_SECOND, stamp } from "../guest/intl/tables.js";

/** No zone has returned to an offset within six days. Names change far less often. */
const OFFSET_DAYS = 6;
const NAME_DAYS = 360;

/** @returns {Zones} */
export function zoneTable() {
  // Node.js accepts these names, but not every version lists them.
  const aliases = JSON.parse(readFileSync(new URL("zone-aliases.json", import.meta.url), "utf8"));
  /** @type {Zones} */
  const zones = { ids: {}, byId: {} };
  const before = process.env.TZ;
  for (const name of [...Intl.supportedValuesOf("timeZone"), ...aliases]) {
    const id = idOf(name);
    if (!id) continue;
    zones.ids[name.toLowerCase()] = id;
    process.env.TZ = id; // Date is several times faster than Intl.
    zones.byId[id] ??= localZone(id);
  }
  if (before === undefined) delete process.env.TZ;
  else process.env.TZ = before;
  return zones;
}

function idOf(/** @type {string} */ timeZone) {
  try {
    return new Intl.DateTimeFormat("en", { timeZone }).resolvedOptions().timeZone;
  } catch {
    return undefined;
  }
}

/** @type {(id: string) => Zone} */
function localZone(id) {
  const nameAt = zoneNamer("en", id, "long");
  const shifts = changes((second) => new Date(second * 1000).getTimezoneOffset(), every(OFFSET_DAYS));
  const renamings = changes(nameAt, sorted([...every(NAME_DAYS), ...shifts.flatMap((second) => [second - 1, second])]));
  /** @type {Zone} */
  const zone = { offsets: [], samples: [], periods: "" };
  const states = new Map();
  for (const second of sorted([FIRST_SECOND, ...shifts, ...renamings])) {
    const offset = localOffset(new Date(second * 1000));
    const state = indexIn(states, `${offset} ${nameAt(second)}`);
    zone.offsets[state] = offset;
    zone.samples[state] = second;
    zone.periods += stamp(second) + state.toString(36);
  }
  return zone;
}

/** In milliseconds. `getTimezoneOffset` would drop the seconds. */
function localOffset(/** @type {Date} */ date) {
  return Date.parse(date.toString().replace(/GMT.*/, "UTC")) - date.getTime();
}

/** @type {(valueAt: (second: number) => unknown, seconds: number[]) => number[]} When a value changes, by bisection. */
function changes(valueAt, seconds) {
  const values = seconds.map(valueAt);
  const found = [];
  for (let at = 1; at < seconds.length; at++) {
    if (values[at] === values[at - 1]) continue;
    const from = seconds[at - 1];
    const to = seconds[at];
    if (to - from === 1) found.push(to);
    else found.push(...changes(valueAt, [from, Math.floor((from + to) / 2), to]));
  }
  return found;
}

function every(/** @type {number} */ days) {
  const seconds = [];
  for (let second = FIRST_SECOND; second < LAST_SECOND; second += days * 86_400) seconds.push(second);
  return [...seconds, LAST_SECOND];
}

const sorted = (/** @type {number[]} */ numbers) => [...new Set(numbers)].sort((a, b) => a - b);

/** @type {(indexes: Map<string, number>, text: string) => number} A new text gets the next index. */
export function indexIn(indexes, text) {
  const index = indexes.get(text) ?? indexes.size;
  indexes.set(text, index);
  return index;
}

/** @type {(locale: string, timeZone: string, style: unknown) => (second: number) => string | undefined} */
export function zoneNamer(locale, timeZone, style) {
  const timeZoneName = /** @type {Intl.DateTimeFormatOptions["timeZoneName"]} */ (style);
  const format = new Intl.DateTimeFormat(locale, { timeZone, timeZoneName, second: "numeric" });
  return (second) => format.formatToParts(second * 1000).find(({ type }) => type === "timeZoneName")?.value;
}
