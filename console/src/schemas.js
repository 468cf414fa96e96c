// Shows keys and payloads in the Confluent framing as JSON: a zero byte, a schema id of four bytes, and the data.
// The library of a format is loaded when its first message is shown.

import { credentials, get, path, post } from "./api.js";
import { checkDepth } from "./schemas/limits.js";

const HEADER_BYTES = 5;
const DATA_BYTES_MAX = 1 << 20;
const CACHED_SCHEMAS_MAX = 256;
/** How long a failed lookup is remembered. */
const FAILURE_MS = 30_000;
/** Limits the failed lookups in that time. Other binary data can look like frames with arbitrary ids. */
const FAILURES_MAX = 100;
const FAILURE_TIME_MS_MAX = 5_000;
/** The `text` of a filter may have 1,024 bytes, and a character takes up to three. */
const HINT_LENGTH_MAX = 341;

function decodeJson(data) {
  const text = new TextDecoder("utf-8", { fatal: true }).decode(data);
  checkDepth(text);
  JSON.parse(text);
  // The original text keeps all digits. These characters cannot be in its strings.
  return text.replace(/[\n\r\t]/g, "");
}

const FORMATS = {
  avro: ["Avro", () => import("./schemas/avro.js")],
  protobuf: ["Protobuf", () => import("./schemas/protobuf.js")],
  json: ["JSON Schema", () => ({ compile: () => decodeJson })],
};

/** The promises of `load` by user and address. */
const codecs = new Map();
/** The `error` and the `elapsedMs` of recent failed lookups. */
const failures = [];
let lastLookup = Promise.resolve();

const isUnconfigured = (error) => error?.problem?.type === "no_schema_registry";

const toBytes = ({ text, base64 }) =>
  base64 != null ? Uint8Array.from(atob(base64), (character) => character.charCodeAt(0)) : new TextEncoder().encode(text);

/** Returns a positive number only for a frame. */
function schemaIdOf({ text, base64 }) {
  const header = toBytes({ text: text?.slice(0, HEADER_BYTES), base64: base64?.slice(0, 8) });
  return header.length >= HEADER_BYTES && header[0] === 0 ? new DataView(header.buffer).getInt32(1) : 0;
}

/** Whether a field, which the API returns as `text` or as `base64`, starts like a frame. */
export const isFramed = (field) => schemaIdOf(field) > 0;

async function load({ topic, isKey, schemaId }) {
  const schema = await get(path`v1/topics/${topic}/schemas/${schemaId}`, { query: { key: isKey, simplified: true } });
  const [format, importModule] = FORMATS[schema.format];
  const { compile } = await importModule();
  try {
    return { format, decode: compile(schema) };
  } catch (error) {
    throw new Error(`invalid schema: ${error.message}`);
  }
}

/** In a registry with schema contexts, the meaning of the `schemaId` of `address` depends on its `topic` and `isKey`. */
async function codecOf(address) {
  const key = JSON.stringify([credentials.get(), address]);
  if (codecs.has(key)) return codecs.get(key);
  // One lookup runs at a time, which leaves the browser's connections to the rest of the page.
  const codec = lastLookup.then(() => loadUnlessPaused(address));
  lastLookup = codec.catch(() => setTimeout(() => codecs.delete(key), FAILURE_MS));
  if (codecs.size >= CACHED_SCHEMAS_MAX) codecs.delete(codecs.keys().next().value);
  codecs.set(key, codec);
  return codec;
}

async function loadUnlessPaused(address) {
  const lastError = failures.at(-1)?.error;
  if (isUnconfigured(lastError)) throw lastError;
  const failureTimeMs = failures.reduce((sum, { elapsedMs }) => sum + elapsedMs, 0);
  if (failures.length >= FAILURES_MAX || failureTimeMs >= FAILURE_TIME_MS_MAX) {
    throw new Error("lookups are paused because others have failed");
  }
  const startedMs = performance.now();
  try {
    return await load(address);
  } catch (error) {
    failures.push({ error, elapsedMs: performance.now() - startedMs });
    setTimeout(() => failures.shift(), FAILURE_MS);
    throw error;
  }
}

/**
 * Returns `{ schemaId, format, json }` with the text of the JSON, or `{ schemaId, error }`. Returns null if the field is
 * not a frame or the tenant has no registry. The user must be allowed to read `topic`. A key has `isKey`.
 */
export async function decodeField(topic, field) {
  const schemaId = schemaIdOf(field);
  if (schemaId <= 0) return null;
  let codec;
  try {
    codec = await codecOf({ topic, isKey: field.isKey, schemaId });
  } catch (error) {
    return isUnconfigured(error) ? null : { schemaId, error: error.message };
  }
  // The page stays responsive between the messages of a table.
  await new Promise((resolve) => setTimeout(resolve));
  const data = toBytes(field).subarray(HEADER_BYTES);
  if (data.length > DATA_BYTES_MAX) return { schemaId, error: `the data exceeds ${DATA_BYTES_MAX} bytes` };
  try {
    return { schemaId, format: codec.format, json: codec.decode(data) };
  } catch (error) {
    return { schemaId, error: `invalid data: ${error.message}` };
  }
}

/** The longest string in a key that is typed as JSON or as a bare string, if a filter can have it as its `text`. */
function hintOf(typed) {
  const strings = [];
  try {
    JSON.parse(typed, (_, value) => typeof value === "string" && strings.push(value));
  } catch {
    strings.push(typed);
  }
  return strings.filter((text) => text.length <= HINT_LENGTH_MAX).sort((a, b) => b.length - a.length)[0];
}

/**
 * Replaces the `message_key` of `filter` with the stored key that is shown like it, as src/schemas/keys.rs does. `scan(text)`
 * yields pages of messages, and may omit those without `text`. Only the first is read unless one of its keys has a schema.
 */
export async function withStoredKey(topic, filter, scan) {
  const typed = filter?.message_key;
  if (typed === undefined) return filter;
  const fieldOf = (message) => ({ text: message.message_key, base64: message.message_key_base64, isKey: true });
  const shown = async (message) => (await decodeField(topic, fieldOf(message)))?.json;
  // After an error, the caller's own request reports it.
  const { value: sample = [] } = await scan().next().catch(() => ({}));
  if (!(await Promise.all(sample.map(shown))).some(Boolean)) return filter;
  for (const hint of new Set([hintOf(typed), undefined])) {
    const found = new Set();
    for await (const messages of scan(hint)) {
      const keys = await Promise.all(messages.map(shown));
      const isMatch = (message, index) => message.message_key === typed || [typed, JSON.stringify(typed)].includes(keys[index]);
      for (const message of messages.filter(isMatch)) found.add(btoa(String.fromCharCode(...toBytes(fieldOf(message)))));
    }
    if (found.size > 1) throw new Error(`Several keys are shown like this one. Select one in base64: ${[...found].slice(0, 10).join(", ")}`);
    if (found.size === 1) return { ...filter, message_key: undefined, message_key_base64: [...found][0] };
  }
  return filter;
}

/** Like `withStoredKey`, among the messages of the topic in the time range of `filter`. */
export const withKeyInTopic = (topic, filter, options) =>
  withStoredKey(topic, filter, async function* (text) {
    let cursor;
    do {
      const body = { filter: { text, from_ms: filter.from_ms, to_ms: filter.to_ms }, max_messages: 1_000, cursor };
      const page = await post(path`v1/topics/${topic}/messages:search`, body, options);
      yield page.messages;
      cursor = page.next_cursor;
    } while (cursor);
  });
