// Parses sizes, durations and times in the forms that the command line accepts (tools/cli/src/units.rs).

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
const DURATION_EXAMPLES = "a duration such as 50ms, 15min, 24h or 7d";
const SIZE_EXAMPLES = "a size such as 1000, 64kB or 1GiB";

const isInteger = (text) => /^\d+$/.test(text);
const invalid = (text, expected) => new Error(`Expected ${expected}, but found "${text}"`);

/** Multiplies a decimal number without floating point, in which 1.1 × 1000 is not an integer. */
function multiply(decimal, factor) {
  const [whole, fraction = ""] = decimal.split(".");
  return (BigInt(whole + fraction) * factor) / 10n ** BigInt(fraction.length);
}

/** Parses a duration such as `1h30m` into a BigInt number of `unit`, which is "ms" or "us". */
export function parseDuration(text, unit = "ms") {
  let us = 0n;
  const rest = text.trim().replace(/(\d+(?:\.\d+)?) *([a-zµ]+) */gy, (_, number, name) => {
    const [, factor] = TIME_SPELLINGS.find(([pattern]) => pattern.test(name)) ?? [];
    if (!factor) throw invalid(text, DURATION_EXAMPLES);
    us += multiply(number, factor);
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
  return multiply(number, (binary ? 1024n : 1000n) ** BigInt(exponent));
}

/** Parses an age such as `1h`, or a time such as `2026-01-31 12:00`, into Unix milliseconds. A time without a zone is local. */
export function parseTime(text) {
  const expected = "an age such as 1h or 7d, or a time such as 2026-01-31 12:00";
  const [, date, time = "00:00"] = text.trim().match(/^(\d{4}-\d\d-\d\d)(?:[T ](\d\d:.+))?$/) ?? [];
  if (date) {
    const ms = Date.parse(`${date}T${time}`);
    // JavaScript takes February 30 for a day in March.
    if (Number.isNaN(ms) || !new Date(date).toISOString().startsWith(date)) throw invalid(text, expected);
    return Math.max(0, ms);
  }
  try {
    return Math.max(0, Date.now() - Number(parseDuration(text)));
  } catch {
    throw invalid(text, expected);
  }
}

/** The unit in the name of a setting or quota, such as `retention.ms` or `stored_bytes`. */
const unitOf = (name) => name.split(/[._]/).find((word) => ["bytes", "ms", "us"].includes(word));

/** Describes the forms that a setting accepts, if it has a unit. */
export const settingHint = (name) =>
  unitOf(name) && `Enter ${unitOf(name) === "bytes" ? SIZE_EXAMPLES : DURATION_EXAMPLES}.`;

/** Converts a size or a duration to the plain number that the API takes. Values such as `0` and `-1` stay unchanged. */
export function parseSetting(name, value) {
  const [unit, text] = [unitOf(name), value.trim()];
  if (!unit || text === "0" || !/^[\d+]/.test(text)) return text;
  if (unit !== "bytes" && isInteger(text)) {
    throw new Error(`A duration needs a unit, such as ${text}ms, ${text}s, ${text}min, ${text}h or ${text}d`);
  }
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
