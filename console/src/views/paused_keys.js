// The keys and partitions that wait in a share group: what blocks each, and how to retry or skip that.

import { useState } from "../../vendor/hooks.js";
import { get, path, post } from "../api.js";
import { ChangeConfirmation } from "../changes.js";
import {
  Badge,
  Card,
  ConfirmButton,
  Confirmation,
  ErrorNotice,
  ExactField,
  Loaded,
  Name,
  PreviewConfirmation,
  Table,
  html,
  numberColumn,
} from "../components.js";
import * as format from "../format.js";
import { postPages, sortableUnlessPaged, usePagedList } from "../paging.js";
import { useAction, useForm } from "../state.js";
import { shareTotal } from "./groups.js";
import { ANY_TRANSACTION, Failure, Key, MessageName, keyOf } from "./message.js";

/**
 * @typedef {{ group: string, orders?: { topic: string, order: string }[] }} Group
 * @typedef {{ partition: number, offset: number | bigint }} Position
 * @typedef {Position & {
 *   state: string, message_key?: string | null, message_key_base64?: string, attempts: number, error_class: string | null,
 *   waiting: number, lost: number, retry_at_ms: number | null, waits_for: Position | null,
 * }} Paused
 * @typedef {{ group: Group, topic: string, onChange: () => void }} Scope
 */

/** A list truncates keys to 256 bytes, so a key with this many characters may be incomplete. */
const LISTED_KEY_LENGTH_MIN = 64;

const due = (/** @type {Paused} */ { retry_at_ms }) => format.clock(Number(retry_at_ms));

/**
 * For each state, its description in the list, and the actions that work in it. `skips` names what a skip gives up.
 * @type {Record<string, { describe: (paused: Paused) => string, skips?: string, mayRetry?: boolean, mayRedrive?: boolean }>}
 */
const STATES = {
  retrying: { describe: (it) => `retry at ${due(it)}`, skips: "failed message", mayRetry: true },
  deferred: { describe: (it) => `delayed until ${due(it)} by a worker`, skips: "delayed message", mayRetry: true },
  delayed: { describe: (it) => `delayed until ${due(it)} by its producer`, skips: "delayed message" },
  redriven: { describe: () => "redriven, waits for a worker", skips: "redriven message" },
  leased: { describe: () => "with a worker" },
  dead_lettered: { describe: () => "dead-lettered", skips: "dead letter", mayRedrive: true },
  lost: { describe: (it) => `gap: ${format.plural(it.lost, "message")} deleted before delivery`, skips: "gap" },
  held: {
    describe: (it) =>
      `held for partition ${it.waits_for?.partition}, offset ${format.offset(it.waits_for?.offset)}` +
      (it.retry_at_ms === null ? "" : `, delayed until ${due(it)}`),
  },
};

const stateOf = (/** @type {Paused} */ { state }) => STATES[state] ?? { describe: () => state };

/**
 * Whether the whole partition waits, and not only one key.
 * @param {Scope & { paused: Paused }} subject
 */
const blocksPartition = ({ group, topic, paused }) =>
  keyOf(paused) == null || Boolean(group.orders?.some((it) => it.topic === topic && it.order === "partition"));

/**
 * The fields of a request that select a listed key or partition.
 * @param {Scope & { paused: Paused }} subject
 */
async function selectKey(subject) {
  const { topic, paused } = subject;
  const { partition, offset } = paused;
  if (blocksPartition(subject)) return { topic, partition };
  const original = () => get(path`v1/topics/${topic}/partitions/${partition}/messages/${offset}`, { query: ANY_TRANSACTION });
  const isComplete = keyOf(paused).length < LISTED_KEY_LENGTH_MIN;
  const { message_key, message_key_base64 } = isComplete ? paused : await original().catch(() => paused);
  return { topic, partition, message_key, message_key_base64 };
}

/**
 * Makes all retries of a share group due. It is offered while there are any, and then says how many it found.
 * @param {{ group: Group, onRetry: () => void }} properties
 */
export function RetryButton({ group, onRetry }) {
  const [retried, setRetried] = useState(/** @type {number | null} */ (null));
  const change = () => ({ method: "POST", url: path`v1/groups/${group.group}/messages:retry`, body: {} });
  function onChange(/** @type {{ retried: number }} */ response) {
    setRetried(response.retried);
    onRetry();
  }
  return html`
    ${retried !== null && html`<span role="status"><${Badge}>${format.plural(retried, "message")} made due<//></span>`}
    ${
      shareTotal(group, "retrying") !== 0 &&
      html`<${ConfirmButton} dialog=${ChangeConfirmation} title="Retry all messages now?" verb="Retry all now" isDangerous=${false}
        change=${change} onChange=${onChange}>
        <p>
          In all topics of the group, the messages that wait for a retry become due at once. Each that fails again uses an attempt.
          Dead letters need a redrive.
        </p>
      <//>`
    }
  `;
}

/**
 * The actions that work for one entry.
 * @param {Scope & { paused: Paused, onRedrive: false | ((selection: { message: Paused }) => void), onSkip: () => void }} subject
 */
function Actions(subject) {
  const { group, paused, onChange, onRedrive, onSkip } = subject;
  const retry = useAction(async () => post(path`v1/groups/${group.group}/messages:retry`, await selectKey(subject)).then(onChange));
  const { skips, mayRetry, mayRedrive } = stateOf(paused);
  if (!skips) return "–";
  return html`
    <div class="actions end nowrap">
      ${mayRedrive && onRedrive && html`<button onClick=${() => onRedrive({ message: paused })}>Redrive…</button>`}
      ${mayRetry && html`<button disabled=${retry.isRunning} onClick=${retry.run}>Retry now</button>`}
      <button class="caution" onClick=${onSkip}>Skip…</button>
    </div>
    <${ErrorNotice} error=${retry.error} isChange />
  `;
}

/** @param {Scope & { paused: Paused, onClose: () => void }} subject */
function SkipDialog(subject) {
  const { group, topic, paused, onChange, onClose } = subject;
  const { partition, offset, lost, waiting } = paused;
  const isGap = paused.state === "lost";
  async function perform() {
    // A gap has no message from which to read a truncated key, and its offset is enough.
    const selected = isGap ? { topic, partition, lost } : await selectKey(subject);
    await post(path`v1/groups/${group.group}/keys:skip`, { ...selected, offset }).finally(onChange);
  }
  const { skips, describe } = stateOf(paused);
  const noun = isGap ? html`<strong>${format.plural(lost, "lost message")}</strong>` : skips;
  const name = html`<${MessageName} message=${{ ...paused, topic }} noun=${noun} />`;
  const loss = isGap
    ? html`The group continues without the ${name}. They were deleted before delivery, so repair what depends on them first.`
    : html`The group gives up the ${name}${paused.retry_at_ms !== null && ` (${describe(paused)})`}. It cannot be redriven to this group.`;
  const resumed = blocksPartition(subject) ? "partition" : "key";
  return html`
    <${Confirmation} title="Skip the ${skips}?" verb=${isGap ? "Skip gap" : "Skip message"} perform=${perform} onClose=${onClose}>
      <p>${loss}</p>
      ${waiting > 0 && html`<p>The ${resumed} has ${format.plural(waiting, "waiting message")}.</p>`}
    <//>
  `;
}

/**
 * Counts the paused keys that a filter selects, and skips their dead letters once the user confirms.
 * @param {Scope & { onClose: () => void }} properties
 */
function SkipMatchingDialog({ group, topic, onChange, onClose }) {
  const [form, bind] = useForm({ prefix: "", error: "" });
  const url = path`v1/groups/${group.group}/keys:skip-matching`;
  const body = { topic, key_prefix: form.prefix || undefined, error_contains: form.error || undefined };
  /** Returns the positions on each page. */
  async function preview(/** @type {AbortSignal} */ signal) {
    const pages = await postPages(url, { ...body, dry_run: true }, signal);
    return pages.map(({ paused }) => paused.map((/** @type {Paused} */ { partition, offset }) => ({ partition, offset })));
  }
  async function perform(/** @type {Position[][]} */ pages) {
    for (const only of pages.filter((page) => page.length > 0)) await postPages(url, { ...body, only });
    onChange();
  }
  const count = (/** @type {Position[][]} */ pages) => pages.flat().length;
  const fields = html`
    <${ExactField} label="Key starts with" placeholder="any" ...${bind("prefix")} />
    <${ExactField} label="Error contains" placeholder="any" ...${bind("error")} />
  `;
  return html`
    <${PreviewConfirmation} title="Skip the matching dead letters?" verb="Skip messages" onClose=${onClose} lead=${fields}
      preview=${preview} keys=${[body]} perform=${perform} isPointless=${(/** @type {Position[][]} */ pages) => count(pages) === 0}>
      ${(/** @type {Position[][]} */ pages) => html`<p>
        The group gives up the dead letters of <strong>${format.plural(count(pages), "paused key")}</strong> in the
        topic <strong><${Name} value=${topic} /></strong>. A skipped message cannot be redriven to this group. Keys that fail
        after this count stay paused.
      </p>`}
    <//>
  `;
}

/**
 * Of `filter`, only the key applies.
 * @param {Scope & {
 *   filter: { message_key?: string, message_key_base64?: string, error_class?: string, from_ms?: number },
 *   round: number, mayChange: boolean,
 *   onRedrive: false | ((selection: { message: Paused }) => void),
 * }} properties
 */
export function PausedKeys({ filter, round, mayChange, onRedrive, ...scope }) {
  const { group, topic } = scope;
  const { message_key, message_key_base64, error_class, from_ms } = filter;
  const query = { topic, message_key, message_key_base64 };
  const listing = { url: path`v1/groups/${group.group}/paused-keys`, field: "paused", queries: [query] };
  const [poll, pager] = usePagedList(listing, { name: "paused keys", round, intervalMs: 3_000 });
  const [opened, open] = useState(/** @type {{ dialog: unknown, paused?: Paused } | null} */ (null));
  const actions = (/** @type {Paused} */ paused) =>
    html`<${Actions} ...${scope} paused=${paused} onRedrive=${onRedrive} onSkip=${() => open({ dialog: SkipDialog, paused })} />`;
  const key = (/** @type {Paused} */ it) =>
    keyOf(it) == null ? html`<span class="muted">whole partition</span>` : html`<${Key} message=${{ ...it, topic }} />`;
  const field = (/** @type {keyof Paused} */ name) => (/** @type {Paused} */ it) => it[name];
  const columns = [
    ["Key", key, "key", keyOf],
    numberColumn("Partition", field("partition"), String),
    numberColumn("Offset", field("offset"), format.offset),
    numberColumn("Attempts", field("attempts"), String),
    numberColumn("Waiting", field("waiting")),
    ["State", (/** @type {Paused} */ it) => stateOf(it).describe(it), "state"],
    ["Last error", (/** @type {Paused} */ it) => (it.error_class ? html`<${Failure} ...${it} />` : "–"), "preview"],
    mayChange && ["Actions", actions, "number"],
  ];
  const isFiltered = (message_key ?? message_key_base64) !== undefined;
  const none = isFiltered ? "This key is not paused." : "No key is paused.";
  const table = (/** @type {{ rows: Paused[], next: unknown }} */ { rows, next }) => html`
    <${Table} columns=${sortableUnlessPaged(columns, pager)} rows=${rows} rowKey=${(/** @type {Paused} */ it) => `${it.partition}/${it.offset}`}
      empty=${next ? "Nothing matches on this page. Continue with the next one." : none} />
  `;
  // That dialog has its own filter, and would reach keys that this list hides.
  const maySkipMany = mayChange && !isFiltered && poll.data?.rows.length > 0;
  const unfiltered = error_class || from_ms ? " Only the key of the filter applies here." : "";
  const skipMany = maySkipMany && html`<button onClick=${() => open({ dialog: SkipMatchingDialog })}>Skip matching…</button>`;
  return html`
    <${Card} title="Paused keys" note="Later messages of these keys wait for a failed, delayed or lost one.${unfiltered}" actions=${skipMany}>
      <${Loaded} poll=${poll}>${table}<//>
      ${pager}
      ${opened && html`<${opened.dialog} ...${scope} paused=${opened.paused} onClose=${() => open(null)} />`}
    <//>
  `;
}
