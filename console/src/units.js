// Parses numbers, sizes, durations and times in the forms that the command line accepts (tools/cli/src/units.rs).

/** Microseconds by unit, the largest first. */
const TIME_UNITS = { d: 86_400_000_000n, h: 3_600_000_000n, min: 60_000_000n, s: 1_000_000n, ms: 1_000n, us: 1n };
const TIME_SPELLINGS = [
  [/^(w|wks?|weeks?)$/, 7n * TIME_UNITS.d],
  [/^(d|days?)$/, TIME_UNITS.d],
  [/^(h|hrs?|hours?)$/, TIME_UNITS.h],
  [/^(m|mins?|minutes?)$/, TIME_UNITS.min],
  [/^(s|secs?|seconds?)$/, TIME_UNITS.s],
  [/^(ms|msecs?|millis?|milliseconds?)$/, TIME_UNITS.ms],
  [/^([uµ]s|usecs?|micros?|microseconds?)$/, TIME_UNITS.us],
];
const SIZE_UNITS = {
  TiB: 1n << 40n,
  TB: 10n ** 12n,
  GiB: 1n << 30n,
  GB: 10n ** 9n,
  MiB: 1n << 20n,
  MB: 10n ** 6n,
  KiB: 1n << 10n,
  kB: 10n ** 3n,
};
const UNIT_NAMES = { bytes: "bytes", ms: "milliseconds", us: "microseconds" };
const LOCAL_TIME = /^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:\d\d)(:\d\d(?:\.\d+)?)?)?$/;
const ZONE = /(?<=:\d\d(?:\.\d+)?) ?(Z|[+-]\d\d:\d\d)$/;
const DAY_MS = 86_400_000;
const DURATION_EXAMPLES = "a duration such as 50ms, 15min, 24h or 7d";
const SIZE_EXAMPLES = "a size such as 1000, 64kB or 1GiB";

const isInteger = (text) => /^\d+$/.test(text);
const invalid = (text, expected) => new Error(`Expected ${expected}, but found "${text}"`);

/** Parses a count, a partition or an id. A field of the type "number" would take `1.000` for 1. */
export function parseInteger(text, label) {
  if (isInteger(text.trim()) && Number.isSafeInteger(Number(text))) return Number(text);
  throw invalid(text, `${label} as a whole number without separators`);
}

/**
 * Multiplies a decimal number without floating point, in which 1.1 × 1000 is not an integer. Returns the whole part of the
 * product, and whether that is all of it.
 */
function multiply(decimal, factor) {
  const [whole, fraction = ""] = decimal.split(".");
  if (/^[1-9]\d{0,2}\.\d{3}$/.test(decimal)) {
    const asFraction = fraction.endsWith("0") ? Number(decimal) : `${decimal}0`;
    throw new Error(`The point in ${decimal} could separate thousands or decimals. Write ${whole}${fraction} or ${asFraction}`);
  }
  const [product, divisor] = [BigInt(whole + fraction) * factor, 10n ** BigInt(fraction.length)];
  return [product / divisor, product % divisor === 0n];
}

/** Parses a duration such as `1h30m` into a BigInt number of `unit`, which is "ms" or "us". */
export function parseDuration(text, unit = "ms") {
  let us = 0n;
  const rest = text.trim().replace(/(\d+(?:\.\d+)?) *([a-zµ]+) */gy, (_, number, name) => {
    const [, factor] = TIME_SPELLINGS.find(([pattern]) => pattern.test(name)) ?? [];
    if (!factor) throw invalid(text, DURATION_EXAMPLES);
    const [part, isExact] = multiply(number, factor);
    if (!isExact) throw invalid(text, `a multiple of 1${unit}`);
    us += part;
    return "";
  });
  if (rest || !text.trim()) throw invalid(text, DURATION_EXAMPLES);
  // Rounding could turn a short retention time into 0.
  if (us % TIME_UNITS[unit] !== 0n) throw invalid(text, `a multiple of 1${unit}`);
  return us / TIME_UNITS[unit];
}

function parseSize(text) {
  const [, number, prefix, binary] = text.toLowerCase().match(/^(\d+(?:\.\d+)?) *(?:([kmgtpe])(i)?)?b?$/) ?? [];
  if (!number) throw invalid(text, SIZE_EXAMPLES);
  const exponent = prefix ? "kmgtpe".indexOf(prefix) + 1 : 0;
  const [bytes, isExact] = multiply(number, (binary ? 1024n : 1000n) ** BigInt(exponent));
  if (!isExact && !prefix) throw invalid(text, "a whole number of bytes");
  return bytes;
}

/** The offset of the browser's zone at a Unix time, such as `+01:00`. */
function localZoneAt(ms) {
  const minutes = -new Date(ms).getTimezoneOffset();
  return `${minutes < 0 ? "-" : "+"}${new Date(Math.abs(minutes) * 60_000).toISOString().slice(11, 16)}`;
}

/** The Unix milliseconds of a match of `LOCAL_TIME` in `zone`. */
function instantOf([text, date, minutes = "00:00", seconds = ""], zone) {
  const ms = Date.parse(`${date}T${minutes}${seconds}${zone}`);
  // JavaScript takes February 30 for a day in March.
  if (Number.isNaN(ms) || !new Date(date).toISOString().startsWith(date)) throw invalid(text, "a date and time that exist");
  return ms;
}

/** Whether `text` is a date or a time whose meaning depends on the browser's zone. */
export const isLocalTime = (text) => LOCAL_TIME.test(text.trim());

/** Adds the browser's zone to a local time, so that it means the same everywhere. Returns other text unchanged. */
export function withZone(text) {
  const local = text.trim().match(LOCAL_TIME);
  if (!local) return text;
  const [, date, minutes = "00:00", seconds = ""] = local;
  const written = (zone) => `${date} ${minutes}${seconds}${zone}`;
  // When the clocks change, a local time occurs twice or not at all.
  const nearby = [...new Set([-DAY_MS, DAY_MS].map((shift) => localZoneAt(instantOf(local, "Z") + shift)))];
  const zones = nearby.filter((zone) => localZoneAt(instantOf(local, zone)) === zone);
  if (zones.length === 1) return written(zones[0]);
  const problem = zones.length === 0 ? "does not occur" : "occurs twice";
  throw new Error(`The local time ${text.trim()} ${problem}, because the clocks change. Write ${nearby.map(written).join(" or ")}`);
}

/** Parses an age such as `1h`, or a time such as `2026-01-31 12:00`, into Unix milliseconds. A time without a zone is local. */
export function parseTime(text) {
  const [start, zone] = withZone(text).trim().split(ZONE);
  const local = start.match(LOCAL_TIME);
  if (local) return Math.max(0, instantOf(local, zone));
  try {
    return Math.max(0, Date.now() - Number(parseDuration(text)));
  } catch {
    throw invalid(text, "an age such as 1h or 7d, or a time such as 2026-01-31 12:00 or 2026-01-31 12:00+01:00");
  }
}

/** The unit in the name of a setting or quota, such as `retention.ms` or `stored_bytes`. */
const unitOf = (name) => name.split(/[._]/).find((word) => Object.hasOwn(UNIT_NAMES, word));

/** Describes the forms that a setting accepts, if it has a unit. */
export function settingHint(name) {
  const unit = unitOf(name);
  return unit && `Enter ${unit === "bytes" ? SIZE_EXAMPLES : DURATION_EXAMPLES}. A plain number is in ${UNIT_NAMES[unit]}.`;
}

/** Converts a size or a duration to the plain number that the API takes. Such a number, `-1` and `auto` stay unchanged. */
export function parseSetting(name, value) {
  const [unit, text] = [unitOf(name), value.trim()];
  if (!unit || isInteger(text) || !/^[\d+]/.test(text)) return text;
  return String(unit === "bytes" ? parseSize(text) : parseDuration(text, unit));
}

/** The inverse of `parseSetting`. It uses the largest unit that needs no rounding. */
export function formatSetting(name, value) {
  const unit = unitOf(name);
  if (!unit || !isInteger(value) || value === "0") return value;
  const amount = BigInt(value) * (TIME_UNITS[unit] ?? 1n);
  const units = Object.entries(unit === "bytes" ? SIZE_UNITS : TIME_UNITS);
  const [suffix, factor] = units.find(([, factor]) => amount % factor === 0n) ?? ["", 1n];
  return `${amount / factor}${suffix}`;
}
