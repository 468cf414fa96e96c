// Searches a topic page by page. The broker keeps no state, so a search ends when the console stops asking.

import { useEffect, useState } from "../../vendor/hooks.js";
import { path, post, stringify } from "../api.js";
import { Badge, Card, Empty, ErrorNotice, Meter, Warnings, html } from "../components.js";
import * as format from "../format.js";
import { FilterForm, MESSAGE_FIELDS, hasFilter, useMessageFilter } from "./filter.js";
import { MessageTable, describeError } from "./message.js";

/** A scan pauses once the page holds this much. */
const MESSAGES_MAX = 500;
const CHARACTERS_MAX = 16 << 20;
const RETRIED_STATUSES = [429, 503];
const RETRY_MS = 1_000;
const PAGE_TIMEOUT_MS = 60_000;

const NO_RESULTS = { messages: [], characters: 0 };
const STATUSES = {
  running: ["accent", "Searching"],
  canceled: ["warning", "Canceled"],
  full: ["warning", "Paused"],
  failed: ["bad", "Failed"],
  done: ["good", "Complete"],
};

function withPage(scan, page) {
  const messages = [...scan.messages, ...page.messages];
  const characters = scan.characters + stringify(page.messages).length;
  const warnings = [...new Set([...scan.warnings, ...page.warnings])];
  const isFull = messages.length >= MESSAGES_MAX || characters >= CHARACTERS_MAX;
  const status = page.next_cursor == null ? "done" : isFull ? "full" : "running";
  return { ...page, found: scan.found + page.messages.length, messages, characters, warnings, status };
}

/**
 * Calls `readPage(cursor, options)` until it returns no cursor. A page is `{ messages, warnings, progress, next_cursor }`.
 * Returns the last page with the collected messages and warnings, and the controls that show the progress.
 */
export function useScan(readPage) {
  const [scan, setScan] = useState({ ...NO_RESULTS, found: 0, warnings: [], status: "running" });
  useEffect(() => {
    if (scan.status !== "running") return;
    const controller = new AbortController();
    // A cancellation wins over a response that arrives before this effect is cleaned up.
    const finish = (next) => setScan((current) => (current === scan ? next : current));
    async function step() {
      try {
        finish(withPage(scan, await readPage(scan.next_cursor, { signal: controller.signal, timeoutMs: PAGE_TIMEOUT_MS })));
      } catch (error) {
        finish({ ...scan, error, status: RETRIED_STATUSES.includes(error.status) ? "running" : "failed" });
      }
    }
    const timer = setTimeout(step, scan.error ? RETRY_MS : 0);
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [scan]);
  const change = (fields) => setScan((current) => (current.status === "done" ? current : { ...current, error: null, ...fields }));
  return [scan, html`<${Progress} scan=${scan} change=${change} />`];
}

function Progress({ scan, change }) {
  const { status, progress, found, error } = scan;
  const [tone, label] = status === "running" && error ? ["warning", "Retrying"] : STATUSES[status];
  const button = (text, fields) => html`<button onClick=${() => change(fields)}>${text}</button>`;
  const figures = progress && [
    `${format.count(found)} found`,
    `${format.plural(progress.scanned_messages, "message")} read (${format.bytes(progress.scanned_bytes)})`,
    `${format.count(progress.partitions_done)} of ${format.plural(progress.partitions, "partition")} done`,
  ];
  return html`
    <div class="actions scan" role="status">
      <${Badge} tone=${tone}>${label}<//>
      <${Meter} label="Progress" fraction=${status === "done" ? 1 : (progress?.percent ?? 0) / 100} />
      <span class="muted">${figures?.join(" · ")}</span>
      ${status === "running" && button("Cancel", { status: "canceled" })}
      ${["canceled", "failed"].includes(status) && button("Continue", { status: "running" })}
      ${status === "full" && button("Find the next results", { ...NO_RESULTS, status: "running" })}
    </div>
    <${ErrorNotice} error=${error} />
  `;
}

function Results({ topic, parameters }) {
  const getFilter = useMessageFilter(topic, parameters);
  const [scan, progress] = useScan(async (cursor, options) => {
    const body = { filter: await getFilter(options), cursor };
    const page = await post(path`v1/topics/${topic.name}/messages:search`, body, options);
    return { ...page, warnings: page.errors.map(describeError) };
  });
  const none = scan.found > 0 ? "No further message matches" : "No message matches";
  return html`
    ${progress}
    <${Warnings} items=${scan.warnings} />
    <${MessageTable} messages=${scan.messages} empty=${scan.status === "done" ? `${none}.` : `${none} so far.`} />
  `;
}

export function Search({ topic, parameters }) {
  const [round, setRound] = useState(0);
  return html`
    <${Card} title="Search" note="Finds the messages that match all fields, including those in the object store">
      <${FilterForm} parameters=${parameters} fields=${MESSAGE_FIELDS} verb="Search" onRepeat=${() => setRound(round + 1)} />
      ${
        hasFilter(parameters)
          ? html`<${Results} key=${JSON.stringify([parameters, round])} topic=${topic} parameters=${parameters} />`
          : html`<${Empty}>Fill in at least one field. A key or a time range makes the search faster.<//>`
      }
    <//>
  `;
}
