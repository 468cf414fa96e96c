// The limits that apply to all formats. The command line has the same ones (src/schemas.rs), and the tests of both read
// tests/data/hostile_frames.json.

/** Counts objects and arrays. */
const DEPTH_MAX = 64;
const JSON_BYTES_MAX = 16 << 20;
/** A name is copied into the full name of everything in its scope. */
const NAME_BYTES_MAX = 512;

const encoder = new TextEncoder();
const byteLength = (text) => (/[^\0-\x7f]/.test(text) ? encoder.encode(text).length : text.length);

export function checkName(name) {
  if (byteLength(name) > NAME_BYTES_MAX) throw new Error(`a name exceeds ${NAME_BYTES_MAX} bytes`);
}

/** Limits the depth of JSON text, which need not be valid. */
export function checkDepth(json) {
  let depth = 0;
  let isInString = false;
  for (let index = 0; index < json.length; index++) {
    const character = json[index];
    if (character === '"') isInString = !isInString;
    else if (character === "\\") index++;
    else if (!isInString && "{[".includes(character)) depth++;
    else if (!isInString && "}]".includes(character)) depth--;
    if (depth > DEPTH_MAX) throw new Error(`the JSON has more than ${DEPTH_MAX} levels`);
  }
}

/**
 * Like `JSON.stringify`, with longs, buffers in base64, and names for the numbers that JSON lacks. It stops at the limits,
 * because the names in a schema can make the JSON far larger than the data.
 */
export function stringify(root) {
  let bytes = 0;
  function count(added) {
    bytes += added;
    if (bytes > JSON_BYTES_MAX) throw new Error(`the JSON exceeds ${JSON_BYTES_MAX} bytes`);
  }
  function scalar(value) {
    const text = typeof value === "bigint" ? String(value) : JSON.stringify(value);
    count(byteLength(text));
    return text;
  }
  function write(value, depth) {
    if (value instanceof Uint8Array) return scalar(value.toString("base64"));
    if (typeof value === "number" && !Number.isFinite(value)) return scalar(String(value));
    if (value === null || typeof value !== "object") return scalar(value);
    if (depth > DEPTH_MAX) throw new Error(`the JSON has more than ${DEPTH_MAX} levels`);
    const isArray = Array.isArray(value);
    const items = isArray ? value : Object.entries(value);
    const commas = Math.max(items.length - 1, 0);
    const colons = isArray ? 0 : items.length;
    count("[]".length + commas + colons);
    if (isArray) return `[${items.map((item) => write(item, depth + 1))}]`;
    return `{${items.map(([name, field]) => `${scalar(name)}:${write(field, depth + 1)}`)}}`;
  }
  return write(root, 1);
}
