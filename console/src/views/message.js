// The presentation of one message, whose fields can be binary, very large or absent.

import { useEffect, useState } from "../../vendor/hooks.js";
import { get, path } from "../api.js";
import {
  Badge,
  Dialog,
  ErrorNotice,
  Loaded,
  Name,
  Notice,
  Properties,
  Table,
  html,
  numberColumn,
} from "../components.js";
import * as format from "../format.js";
import { decodeField, isFramed } from "../schemas.js";
import { link, useAction, usePoll } from "../state.js";

const TEXT_LENGTH_MAX = 65_536;
/** 6 KiB of binary data. */
const BASE64_LENGTH_MAX = 8_192;
const DOWNLOAD_TIMEOUT_MS = 600_000;

/** The query that reads a message again, although its transaction may be open or aborted. */
export const ANY_TRANSACTION = { isolation: "read_uncommitted" };

const base64Bytes = (text) => (text.length / 4) * 3 - (text.endsWith("==") ? 2 : text.endsWith("=") ? 1 : 0);

/** A field that the API returns as `text` or as `base64`. */
function Value({ text, base64, length }) {
  if (base64 != null) return html`<${Badge}>base64<//> <code>${format.clip(base64, length)}</code>`;
  if (text == null || text === "") return html`<span class="muted">${text === "" ? "empty" : "none"}</span>`;
  return html`<code><${Name} value=${text} length=${length} /></code>`;
}

export const describeError = ({ partition, error }) => `Partition ${partition}: ${error.detail ?? error.title}`;
export const keyOf = (message) => message.message_key ?? message.message_key_base64;

/** The class and the text of a failed attempt. */
export const Failure = ({ error_class, error, length = 160 }) =>
  html`<span title=${format.visible(error ?? "")}><${Badge}>${error_class}<//> <${Name} value=${error ?? ""} length=${length} /></span>`;

/** The result of `decodeField`, or null until it is known. */
function useDecoded(topic, text, base64, isKey) {
  const [state, setState] = useState(null);
  useEffect(() => {
    if (!topic || !isFramed({ text, base64 })) return;
    let isCurrent = true;
    decodeField(topic, { text, base64, isKey }).then((decoded) => isCurrent && setState({ text, base64, decoded }));
    return () => (isCurrent = false);
  }, [topic, text, base64, isKey]);
  return state && state.text === text && state.base64 === base64 ? state.decoded : null;
}

const DecodedValue = ({ decoded, length }) =>
  html`<${Badge} tone="accent">${decoded.format}<//> <${Value} text=${decoded.json} length=${length} />`;

export function Key({ message, length = 48 }) {
  const decoded = useDecoded(message.topic, message.message_key, message.message_key_base64, true);
  if (decoded?.json) return html`<${DecodedValue} decoded=${decoded} length=${length} />`;
  return html`<${Value} text=${message.message_key} base64=${message.message_key_base64} length=${length} />`;
}

/** Names a message in a question, after "the". */
export const MessageName = ({ message, noun = "message" }) => html`
  ${noun}${keyOf(message) != null && html` of the key <${Key} message=${message} />`} at offset ${format.offset(message.offset)} in
  partition ${message.partition} of the topic <strong><${Name} value=${message.topic} /></strong>
`;

function PayloadPreview({ message }) {
  const { payload, payload_base64, payload_ref } = message;
  const decoded = useDecoded(message.topic, payload, payload_base64);
  if (decoded?.json) return html`<${DecodedValue} decoded=${decoded} length=${200} />`;
  if (payload_ref) return html`<${Badge}>large payload, ${format.bytes(payload_ref.size)}<//>`;
  if (payload_base64 != null) return html`<${Badge}>binary, ${format.bytes(base64Bytes(payload_base64))}<//>`;
  if (message.content_omitted) return html`<${Badge}>content omitted<//>`;
  return payload == null ? html`<${Badge}>tombstone<//>` : html`<${Value} text=${payload} length=${200} />`;
}

/** The bytes of the payload. A large one comes from the broker, because its own URL may have another origin. */
async function payloadBlob({ topic, partition, offset, payload, payload_base64, payload_ref }) {
  if (payload_ref) {
    const url = path`v1/topics/${topic}/partitions/${partition}/messages/${offset}`;
    return get(url, { query: ANY_TRANSACTION, format: "blob", timeoutMs: DOWNLOAD_TIMEOUT_MS });
  }
  const bytes = payload ?? Uint8Array.from(atob(payload_base64), (character) => character.charCodeAt(0));
  return new Blob([bytes], { type: "application/octet-stream" });
}

function Payload({ message }) {
  const { payload, payload_base64, payload_ref } = message;
  const decoded = useDecoded(message.topic, payload, payload_base64);
  const download = useAction(async () => {
    const href = URL.createObjectURL(await payloadBlob(message));
    const name = `${message.topic}-${message.partition}-${message.offset}.bin`;
    Object.assign(document.createElement("a"), { href, download: name }).click();
    setTimeout(() => URL.revokeObjectURL(href), 60_000);
  });
  if (payload == null && payload_base64 == null && !payload_ref)
    return html`<p><${PayloadPreview} message=${message} /></p>`;
  const readable = decoded?.json ?? payload;
  const isTruncated = readable == null ? payload_base64?.length > BASE64_LENGTH_MAX : readable.length > TEXT_LENGTH_MAX;
  const text = payload_ref
    ? `${format.count(payload_ref.size)} bytes in the object store\nSHA-256 ${payload_ref.sha256}`
    : readable == null
      ? format.hexDump(payload_base64.slice(0, BASE64_LENGTH_MAX))
      : format.visible(format.indentJson(readable.slice(0, TEXT_LENGTH_MAX)));
  return html`
    ${decoded?.json && html`<p><${Badge} tone="accent">${decoded.format}, schema ${decoded.schemaId}<//></p>`}
    ${
      decoded?.error &&
      html`<${Notice} tone="warning">Not decoded with schema ${decoded.schemaId}: ${format.clip(decoded.error, 1000)}<//>`
    }
    <pre tabindex="0">${text}</pre>
    ${isTruncated && html`<${Notice}>Only the beginning is shown. Download the payload to see all of it.<//>`}
    <${ErrorNotice} error=${download.error} />
    <div><button disabled=${download.isRunning} onClick=${download.run}>Download payload</button></div>
  `;
}

function envelopeProperties({ envelope }) {
  const items = [
    ["Producer id", envelope.producer_id],
    ["Producer epoch", envelope.producer_epoch],
    ["Sequence", envelope.sequence],
    ["Transactional", envelope.transactional ? "yes" : "no"],
    ["Leader epoch", envelope.leader_epoch],
    ["Timestamp type", envelope.timestamp_type],
    ["Compression", envelope.compression],
    ["Batch offset", envelope.batch_offset],
    ["Batch CRC-32C", envelope.batch_crc32c],
    ["Payload encryption", envelope.payload_encryption],
  ];
  const show = (value) => html`<${Value} text=${value?.toString()} length=${400} />`;
  return html`<${Properties} items=${items.map(([label, value]) => [label, show(value)])} />`;
}

/** Reads the message again, so that a dead letter shows the envelope of its original. */
function Envelope({ message: { topic, partition, offset } }) {
  const [isOpen, setOpen] = useState(false);
  const url = () => path`v1/topics/${topic}/partitions/${partition}/messages/${offset}`;
  const poll = usePoll((signal) => (isOpen ? get(url(), { query: { ...ANY_TRANSACTION, envelope: true }, signal }) : undefined), [isOpen], null);
  return html`
    <details onToggle=${(event) => setOpen(event.currentTarget.open)}>
      <summary><strong>Envelope</strong></summary>
      ${isOpen && html`<${Loaded} poll=${poll}>${envelopeProperties}<//>`}
    </details>
  `;
}

function TraceLinks({ message }) {
  const trace = (subject) => link("topic", { topic: message.topic, tab: "trace", ...subject });
  const key = { key: keyOf(message), encoding: message.message_key_base64 ? "base64" : "text" };
  return html`
    <div class="links">
      <a href=${trace({ partition: message.partition, offset: message.offset })}>Trace this message</a>
      ${key.key && html`<a href=${trace(key)}>Trace its key</a>`}
    </div>
  `;
}

const TRANSACTION_TONES = { aborted: "bad", undecided: "warning" };

export const transactionBadge = ({ transaction }) =>
  TRANSACTION_TONES[transaction] && html`<${Badge} tone=${TRANSACTION_TONES[transaction]}>${transaction}<//> `;

export function MessageDialog({ message, onClose, children }) {
  const properties = [
    ["Timestamp", format.time(message.timestamp_ms)],
    ["Key", html`<${Key} message=${message} length=${2000} />`],
    ["Message id", html`<${Value} text=${message.message_id} length=${400} />`],
    ...(message.transaction ? [["Transaction", message.transaction]] : []),
  ];
  const columns = [
    ["Header", (header) => html`<${Value} text=${header.name} base64=${header.name_base64} length=${200} />`],
    ["Value", (header) => html`<${Value} text=${header.value} base64=${header.value_base64} length=${2000} />`],
  ];
  return html`
    <${Dialog} title="Partition ${message.partition}, offset ${format.offset(message.offset)}" onClose=${onClose} isWide>
      <${Properties} items=${properties} />
      <${TraceLinks} message=${message} />
      ${children}
      ${message.headers.length > 0 && html`<${Table} columns=${columns} rows=${message.headers} pageSize=${10} isInDialog />`}
      <h3>Payload</h3>
      <${Payload} message=${message} />
      <${Envelope} message=${message} />
    <//>
  `;
}

/** The button that opens the details of a message. */
export const OffsetButton = ({ message, onOpen }) => html`
  <button class="link" aria-label="Open offset ${format.offset(message.offset)} of partition ${message.partition}"
    onClick=${() => onOpen(message)}>${format.offset(message.offset)}</button>
`;

export function MessageTable({ messages, empty }) {
  const [opened, open] = useState(null);
  const columns = [
    numberColumn("Partition", (message) => message.partition, String),
    ["Offset", (message) => html`<${OffsetButton} message=${message} onOpen=${open} />`, "number", (message) => message.offset],
    ["Timestamp", (message) => format.time(message.timestamp_ms), "nowrap", (message) => message.timestamp_ms],
    ["Key", (message) => html`<${Key} message=${message} />`, "nowrap", keyOf],
    ["Payload", (message) => html`${transactionBadge(message)}<${PayloadPreview} message=${message} />`, "preview"],
  ];
  return html`
    <${Table} columns=${columns} rows=${messages} empty=${empty} pageSize=${100}
      rowKey=${(message) => `${message.partition}/${message.offset}`} />
    ${opened && html`<${MessageDialog} message=${opened} onClose=${() => open(null)} />`}
  `;
}
