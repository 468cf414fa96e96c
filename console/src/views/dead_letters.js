// The failures of a group on one topic: paused keys, dead letters and redrives.

import { useEffect, useState } from "../../vendor/hooks.js";
import { get, path, post } from "../api.js";
import {
  Badge,
  Card,
  ConfirmButton,
  Confirmation,
  Empty,
  ErrorNotice,
  ExactField,
  Field,
  IntegerField,
  Loaded,
  Name,
  NotPermitted,
  PreviewConfirmation,
  Table,
  html,
  numberColumn,
} from "../components.js";
import * as format from "../format.js";
import { applyEdit, joinLines, splitLines } from "../line_endings.js";
import { usePermissions } from "../permissions.js";
import { withStoredKey } from "../schemas.js";
import { isDenied, useAction, useForm, usePoll } from "../state.js";
import { parseInteger, parseTime } from "../units.js";
import { shareTotal, topicsOf } from "./groups.js";
import { Key, MessageDialog, OffsetButton, keyOf } from "./message.js";

const PAGE_SIZE = 20;
/** A list truncates keys to 256 bytes, so a key with this many characters may be incomplete. */
const LISTED_KEY_LENGTH_MIN = 64;
const REDRIVE_TONES = { running: "accent", paused: "warning", completed: "good", nothing_redriven: "warning" };
/** The tone and the explanation of each status in which a dead letter can no longer be redriven to its group. */
const FINAL_STATUSES = {
  redriven: ["good", "It was delivered to the group again."],
  skipped: ["", "The group has continued without it."],
  discarded: ["", "It was given up."],
  obsolete: ["", "The group no longer expects it, for example after a reset."],
};

const failure = (it, length = 160) =>
  html`<span title=${format.visible(it.error ?? "")}>
    <${Badge}>${it.error_class}<//> <${Name} value=${it.error ?? ""} length=${length} />
  </span>`;
const onlyMessage = ({ partition, offset }) => ({ partition, from_offset: offset, to_offset: BigInt(offset) + 1n });

/** Polls one page of a list whose pages the broker selects. Returns the poll and the controls that select a page. */
function usePagedList(url, query, intervalMs) {
  const [tokens, setTokens] = useState([]);
  const page = { ...query, page_size: PAGE_SIZE, page_token: tokens.at(-1) };
  const poll = usePoll((signal) => get(url, { query: page, signal }), [url, page], intervalMs);
  const next = poll.data?.next_page_token;
  const controls = html`
    <div class="pager">
      <span class="muted">Page ${tokens.length + 1}</span>
      <button disabled=${tokens.length === 0} onClick=${() => setTokens(tokens.slice(0, -1))}>Previous</button>
      <button disabled=${!next} onClick=${() => setTokens([...tokens, next])}>Next</button>
    </div>
  `;
  return [poll, (tokens.length > 0 || Boolean(next)) && controls];
}

/** Sorting one of several pages would suggest an order of the whole list. */
const sortableUnlessPaged = (columns, pager) => (pager ? columns.map((column) => column && column.slice(0, 3)) : columns);

/** Counts the dead letters that `filter` selects, and starts a redrive once the user confirms. */
function RedriveDialog({ group, topic, filter, onStart, onClose }) {
  const url = path`v1/groups/${group.group}/redrives`;
  const [form, bind] = useForm({ rate: "100", shadow: "" });
  const shadow_group = form.shadow.trim() || undefined;
  async function start() {
    await post(url, { topic, ...filter, rate_per_s: parseInteger(form.rate, "the rate"), shadow_group });
    onStart();
  }
  const isShare = group.type === "share";
  const isPointless = ({ eligible, truncated }) => eligible === 0 && !truncated && isShare && !shadow_group;
  function summary(counts) {
    const { matched, already_redriven, eligible, truncated } = counts;
    const effect = shadow_group
      ? "The shadow group gets copies, and this group is not affected."
      : isPointless(counts)
        ? "None is waiting, so a redrive to this group would deliver nothing."
        : `A redrive delivers ${format.count(eligible)} once more, and cannot recall them.`;
    return html`<p>
      The selection has ${truncated && "at least "}<strong>${format.plural(matched, "dead letter")}</strong>. Already
      redriven: ${format.count(already_redriven)}. ${effect}
    </p>`;
  }
  const fields = html`
    <${IntegerField} label="Messages per second" required ...${bind("rate")} />
    <${Field} label="Deliver copies to a shadow group instead${isShare ? " (optional)" : ""}">
      <input required=${!isShare} ...${bind("shadow")} />
    <//>
  `;
  return html`
    <${PreviewConfirmation} title="Redrive dead letters?" verb="Redrive" perform=${start} onClose=${onClose} lead=${fields}
      preview=${(signal) => post(url, { topic, ...filter, dry_run: true }, { signal })} isPointless=${isPointless}>
      ${summary}
    <//>
  `;
}

/** Repeats a request with each `next_page_token`, and returns all responses. */
async function postPages(address, body, signal) {
  const pages = [];
  do {
    pages.push(await post(address, { ...body, page_token: pages.at(-1)?.next_page_token }, { signal }));
  } while (pages.at(-1).next_page_token);
  return pages;
}

/** Counts the waiting dead letters that `filter` selects, and gives them up once the user confirms. */
function DiscardDialog({ group, topic, filter, onDiscard, onClose }) {
  const send = (body, signal) => postPages(path`v1/groups/${group.group}/dead-letters:discard`, { topic, ...filter, ...body }, signal);
  // The confirmation covers no message that fails after the count.
  const [to_ms, setEnd] = useState(filter.to_ms);
  const count = async (signal) => {
    const pages = await send({ dry_run: true }, signal);
    setEnd(Math.max(0, ...pages.map((page) => page.last_failed_ms + 1)));
    return { discarded: pages.reduce((sum, page) => sum + page.discarded, 0) };
  };
  return html`
    <${PreviewConfirmation} title="Discard dead letters?" verb="Discard" perform=${() => send({ to_ms }).then(onDiscard)} onClose=${onClose}
      preview=${count} isPointless=${({ discarded }) => discarded === 0}>
      ${({ discarded }) => html`<p>
        The group gives up <strong>${format.plural(discarded, "waiting dead letter")}</strong> for good. A discarded message
        cannot be redriven to this group, and a key that it has paused continues without it.
      </p>`}
    <//>
  `;
}

/** The fields of a request that select a listed key. */
async function selectKey(topic, paused) {
  const { partition, offset } = paused;
  const listed = paused.message_key ?? paused.message_key_base64 ?? "";
  const original = () => get(path`v1/topics/${topic}/partitions/${partition}/messages/${offset}`).catch(() => paused);
  const { message_key, message_key_base64 } = listed.length < LISTED_KEY_LENGTH_MIN ? paused : await original();
  return { topic, partition, message_key: message_key ?? undefined, message_key_base64 };
}

const skip = async (group, topic, paused) =>
  post(path`v1/groups/${group.group}/keys:skip`, { ...(await selectKey(topic, paused)), offset: paused.offset });

const retry = (group, body) => post(path`v1/groups/${group.group}/messages:retry`, body);

/** Makes all retries of a share group due. It is offered while there are any, and then says how many it found. */
export function RetryButton({ group, onRetry }) {
  const [retried, setRetried] = useState(null);
  async function perform() {
    setRetried((await retry(group, {})).retried);
    onRetry();
  }
  return html`
    ${retried !== null && html`<span role="status"><${Badge}>${format.plural(retried, "message")} made due<//></span>`}
    ${
      shareTotal(group, "retrying") !== 0 &&
      html`<${ConfirmButton} title="Retry all messages now?" verb="Retry all now" isDangerous=${false} perform=${perform}>
        <p>The messages that wait for a retry become due at once. Each that fails again uses an attempt. Dead letters need a redrive.</p>
      <//>`
    }
  `;
}

function RetryKeyButton({ group, topic, paused, onRetry }) {
  const action = useAction(async () => retry(group, await selectKey(topic, paused)).then(onRetry));
  return html`
    <button disabled=${action.isRunning} onClick=${action.run}>Retry now</button>
    <${ErrorNotice} error=${action.error} isChange />
  `;
}

/** Sends `keys:skip-matching` for every page, and returns the number of keys in the responses. */
async function skipMatching(group, body, signal) {
  const pages = await postPages(path`v1/groups/${group.group}/keys:skip-matching`, body, signal);
  return pages.reduce((sum, page) => sum + page.paused.length, 0);
}

/** Counts the paused keys that a filter selects, and skips their dead letters once the user confirms. */
function SkipMatchingDialog({ group, topic, onSkip, onClose }) {
  const [form, bind] = useForm({ prefix: "", error: "" });
  const body = { topic, key_prefix: form.prefix || undefined, error_contains: form.error || undefined };
  const fields = html`
    <${ExactField} label="Key starts with" placeholder="any" ...${bind("prefix")} />
    <${ExactField} label="Error contains" placeholder="any" ...${bind("error")} />
  `;
  return html`
    <${PreviewConfirmation} title="Skip the matching dead letters?" verb="Skip messages" onClose=${onClose} lead=${fields}
      preview=${(signal) => skipMatching(group, { ...body, dry_run: true }, signal)} keys=${[body]}
      perform=${() => skipMatching(group, body).then(onSkip)}>
      ${(keys) => html`<p>
        The group gives up the dead letters of <strong>${format.plural(keys, "paused key")}</strong>. A skipped message cannot
        be redriven to this group.
      </p>`}
    <//>
  `;
}

function PausedKeys({ group, topic, mayChange, onRedrive }) {
  const [poll, pager] = usePagedList(path`v1/groups/${group.group}/paused-keys`, { topic }, 3_000);
  const [skipped, setSkipped] = useState(null);
  const [isFiltering, setFiltering] = useState(false);
  const skipMany = mayChange && poll.data?.paused.length > 0 && html`<button onClick=${() => setFiltering(true)}>Skip matching…</button>`;
  const hasDeadLetter = (it) => it.retry_at_ms === null && it.lost === 0;
  const actions = (it) => html`
    <div class="actions end nowrap">
      ${onRedrive && hasDeadLetter(it) && html`<button onClick=${() => onRedrive(onlyMessage(it))}>Redrive…</button>`}
      ${it.retry_at_ms !== null && html`<${RetryKeyButton} group=${group} topic=${topic} paused=${it} onRetry=${poll.reload} />`}
      <button class="caution" onClick=${() => setSkipped(it)}>Skip…</button>
    </div>
  `;
  const state = ({ waits_for, retry_at_ms, error_class, lost }) => {
    if (lost > 0) return `gap: ${format.plural(lost, "message")} deleted before delivery`;
    if (waits_for) {
      const delay = retry_at_ms === null ? "" : `, delayed until ${format.clock(Number(retry_at_ms))}`;
      return `held for partition ${waits_for.partition}, offset ${format.offset(waits_for.offset)}${delay}`;
    }
    if (!error_class) return `delayed until ${format.clock(Number(retry_at_ms))}`;
    return retry_at_ms === null ? "dead-lettered" : `retry at ${format.clock(Number(retry_at_ms))}`;
  };
  const columns = [
    ["Key", (it) => html`<${Key} message=${{ ...it, topic }} />`, "key", keyOf],
    numberColumn("Partition", (it) => it.partition, String),
    numberColumn("Offset", (it) => it.offset, format.offset),
    numberColumn("Attempts", (it) => it.attempts, String),
    numberColumn("Waiting", (it) => it.waiting),
    ["State", state, "state"],
    ["Last error", (key) => (key.error_class ? failure(key) : "–"), "preview"],
    mayChange && ["Actions", (key) => (key.waits_for ? "–" : actions(key)), "number"],
  ];
  const rowKey = (it) => `${it.partition}/${it.offset}`;
  return html`
    <${Card} title="Paused keys" note="Later messages of these keys wait for a failed or delayed one" actions=${skipMany}>
      ${
        isFiltering &&
        html`<${SkipMatchingDialog} group=${group} topic=${topic} onSkip=${poll.reload} onClose=${() => setFiltering(false)} />`
      }
      <${Loaded} poll=${poll}>
        ${({ paused }) => html`<${Table} columns=${sortableUnlessPaged(columns, pager)} rows=${paused}
          rowKey=${rowKey} empty="No key is paused." />`}
      <//>
      ${pager}
      ${
        skipped &&
        html`<${Confirmation} title="Skip the failed message?" verb="Skip message" onClose=${() => setSkipped(null)}
        perform=${() => skip(group, topic, skipped).then(poll.reload)}>
        <p>
          The group gives up the message that blocks the key <${Key} message=${skipped} /> in
          partition ${skipped.partition}, and continues with ${format.plural(skipped.waiting, "waiting message")}. A
          skipped message cannot be redriven to this group.
        </p>
      <//>`
      }
    <//>
  `;
}

const HISTORY_COLUMNS = [
  numberColumn("Attempt", (it) => it.attempt, String),
  ["Failed", (it) => format.time(it.failed_ms), "nowrap", (it) => it.failed_ms],
  ["Error", (it) => failure(it, 1024)],
];

/** Redrives a dead letter with a text payload that the user has edited. */
function CorrectionDialog({ group, topic, deadLetter, onCorrect, onClose }) {
  const [lines, setLines] = useState(() => splitLines(deadLetter.payload));
  const edit = ({ currentTarget: { value, selectionEnd } }) => setLines((old) => applyEdit(old, value, selectionEnd));
  const { dead_letter_partition, dead_letter_offset } = deadLetter;
  const body = { topic, dead_letter_partition, dead_letter_offset, payload: joinLines(lines) };
  return html`
    <${Confirmation} title="Redrive with another payload?" verb="Redrive" onClose=${onClose}
      perform=${() => post(path`v1/groups/${group.group}/dead-letters:correct`, body).then(onCorrect)}>
      <p>The message keeps its id, key and headers. Only this group receives the new payload.</p>
      <${Field} label="Payload"><textarea rows="10" spellcheck=${false} value=${lines.text} onInput=${edit} /><//>
    <//>
  `;
}

/** `changes` counts the discards, each of which reloads the list. */
function DeadLetterList({ group, topic, filter, changes, onRedrive, onDiscard, onDenied }) {
  // A filtered list scans the dead-letter topic, which counts against the tenant's quota.
  const [poll, pager] = usePagedList(path`v1/groups/${group.group}/dead-letters`, { topic, ...filter }, 5_000);
  useEffect(() => onDenied(isDenied(poll.error)), [poll.error]);
  useEffect(() => void (changes > 0 && poll.reload()), [changes]);
  const [opened, open] = useState(null);
  const [corrected, setCorrected] = useState(null);
  const mayCorrect = usePermissions({ topic }).data?.("topic", "write") && group.type === "share";
  const actions = (it) => html`
    <div class="actions end nowrap">
      <button onClick=${() => onRedrive(onlyMessage(it))}>Redrive…</button>
      ${mayCorrect && typeof it.payload === "string" && html`<button onClick=${() => setCorrected(it)}>Correct…</button>`}
      <button class="caution" onClick=${() => onDiscard(onlyMessage(it))}>Discard…</button>
    </div>
  `;
  function status(it) {
    if (!it.status || it.status === "waiting") return onRedrive ? actions(it) : html`<${Badge}>${it.status ?? "unknown"}<//>`;
    const [tone, explanation] = FINAL_STATUSES[it.status] ?? [];
    return html`<span title=${explanation}><${Badge} tone=${tone}>${it.status}<//></span>`;
  }
  const columns = [
    numberColumn("Partition", (it) => it.partition, String),
    ["Offset", (it) => html`<${OffsetButton} message=${it} onOpen=${open} />`, "number", (it) => it.offset],
    ["Key", (it) => html`<${Key} message=${it} />`, "key", keyOf],
    ["Failed", (it) => format.time(it.failed_ms), "time", (it) => it.failed_ms],
    numberColumn("Attempts", (it) => it.attempts, String),
    ["Last error", (it) => failure(it), "preview"],
    [onRedrive ? "Actions" : "State", status, "number"],
  ];
  const rowKey = (it) => `${it.dead_letter_partition}/${it.dead_letter_offset}`;
  const table = ({ dead_letters, next_page_token }) => html`
    <${Table} columns=${sortableUnlessPaged(columns, pager)} rows=${dead_letters} rowKey=${rowKey}
      empty=${next_page_token ? "Nothing matches on this page. Continue with the next one." : "There are no dead letters."} />
  `;
  return html`
    <${Loaded} poll=${poll}>${table}<//>
    ${pager}
    ${
      corrected &&
      html`<${CorrectionDialog} group=${group} topic=${topic} deadLetter=${corrected} onCorrect=${poll.reload}
      onClose=${() => setCorrected(null)} />`
    }
    ${
      opened &&
      html`<${MessageDialog} message=${opened} onClose=${() => open(null)}>
      <h3>Attempt history</h3>
      <${Table} columns=${HISTORY_COLUMNS} rows=${opened.history} empty="No attempts were recorded." />
    <//>`
    }
  `;
}

function DeadLetterSearch({ group, topic, onRedrive, onDenied }) {
  const [filter, setFilter] = useState({});
  const [discarded, setDiscarded] = useState(null);
  const [changes, setChanges] = useState(0);
  const [form, bind] = useForm({ key: "", errorClass: "", from: "" });
  async function* scan() {
    let page_token;
    do {
      const page = await get(path`v1/groups/${group.group}/dead-letters`, { query: { topic, page_token } });
      if (page.dead_letters.length > 0) yield page.dead_letters;
      page_token = page.next_page_token;
    } while (page_token);
  }
  const search = useAction(async () => {
    const from_ms = form.from ? parseTime(form.from) : undefined;
    const typed = { message_key: form.key || undefined, error_class: form.errorClass || undefined, from_ms };
    setFilter(await withStoredKey(topic, typed, scan));
  });
  const isFiltered = Object.values(filter).some((value) => value !== undefined);
  const extent = isFiltered ? "matching" : "all";
  const actions = html`
    <button onClick=${() => onRedrive(filter)}>Redrive ${extent}…</button>
    <button class="caution" onClick=${() => setDiscarded(filter)}>Discard ${extent}…</button>
  `;
  return html`
    <${Card} title="Dead letters" note="Open an offset to see the message and its attempt history"
      actions=${onRedrive && actions}>
      <form class="fields" onSubmit=${search.run}>
        <${ExactField} label="Key" placeholder="any" ...${bind("key")} />
        <${Field} label="Error class">
          <select ...${bind("errorClass")}>
            <option value="">any</option>
            ${["transient", "permanent", "lease_expired"].map((name) => html`<option value=${name}>${name}</option>`)}
          </select>
        <//>
        <${Field} label="Failed since"><input placeholder="1h, or 2026-01-31 12:00" ...${bind("from")} /><//>
        <button>Filter</button>
      </form>
      <${ErrorNotice} error=${search.error} />
      <${DeadLetterList} key=${JSON.stringify(filter)} group=${group} topic=${topic} filter=${filter}
        changes=${changes} onRedrive=${onRedrive} onDiscard=${setDiscarded} onDenied=${onDenied} />
      ${
        discarded &&
        html`<${DiscardDialog} group=${group} topic=${topic} filter=${discarded} onDiscard=${() => setChanges(changes + 1)}
        onClose=${() => setDiscarded(null)} />`
      }
    <//>
  `;
}

function RedriveControls({ redrive, change, onCancel }) {
  const isPaused = redrive.state === "paused";
  const toggle = useAction(() => change(redrive, isPaused ? "resume" : "pause"));
  if (!isPaused && redrive.state !== "running") return "–";
  return html`
    <div class="actions end nowrap">
      <button disabled=${toggle.isRunning} onClick=${toggle.run}>${isPaused ? "Resume" : "Pause"}</button>
      <button class="caution" onClick=${onCancel}>Cancel…</button>
    </div>
    <${ErrorNotice} error=${toggle.error} isChange />
  `;
}

function Redrives({ group, topic, mayChange, poll }) {
  const [canceled, setCanceled] = useState(null);
  const change = ({ id }, verb) => post(path`v1/groups/${group.group}/redrives/${id}:${verb}`, {}).then(poll.reload);
  const progress = (field) => (it) => it.progress?.[field];
  const controls = (it) =>
    html`<${RedriveControls} redrive=${it} change=${change} onCancel=${() => setCanceled(it)} />`;
  const columns = [
    ["Started", (it) => format.time(it.created_ms), "nowrap", (it) => it.created_ms],
    ["State", (it) => html`<${Badge} tone=${REDRIVE_TONES[it.state]}>${it.state.replace("_", " ")}<//>`],
    ["Delivers to", (it) => html`<${Name} value=${it.shadow_group ?? it.group} />`],
    numberColumn("Rate", (it) => it.rate_per_s, format.rate),
    numberColumn("Redriven", progress("redriven")),
    numberColumn("Ignored", progress("ignored")),
    numberColumn("Deferred", progress("deferred")),
    numberColumn("Expired", progress("expired")),
    mayChange && ["Actions", controls, "number"],
  ];
  const table = ({ redrives }) => html`
    <${Table} columns=${columns} rowKey=${(it) => it.id} empty="There are no recent redrives."
      rows=${redrives.filter((it) => it.topic === topic).sort((a, b) => b.created_ms - a.created_ms)} />
  `;
  return html`
    <${Card} title="Redrives">
      <${Loaded} poll=${poll}>${table}<//>
      ${
        canceled &&
        html`<${Confirmation} title="Cancel this redrive?" verb="Cancel redrive" perform=${() => change(canceled, "cancel")}
        onClose=${() => setCanceled(null)}>
        <p>The remaining dead letters stay in place. Messages that were already redriven are not recalled.</p>
      <//>`
      }
    <//>
  `;
}

function TopicFailures({ group, topic, mayChange }) {
  const [filter, setFilter] = useState(null);
  const redrives = usePoll((signal) => get(path`v1/groups/${group.group}/redrives`, { signal }), []);
  // Like the list, a redrive must read the dead-letter topic, whose name the user may not be allowed to look up.
  const [isListDenied, setListDenied] = useState(false);
  const scope = { group, topic, mayChange, onRedrive: mayChange && !isListDenied && setFilter };
  return html`
    ${group.type === "share" && html`<${PausedKeys} ...${scope} />`}
    <${DeadLetterSearch} ...${scope} onDenied=${setListDenied} />
    <${Redrives} ...${scope} poll=${redrives} />
    ${filter && html`<${RedriveDialog} ...${scope} filter=${filter} onStart=${redrives.reload} onClose=${() => setFilter(null)} />`}
  `;
}

export function DeadLetters({ group, parameters, may }) {
  const topics = topicsOf(group);
  const [form, bind] = useForm({ topic: parameters.topic });
  const topic = topics.includes(form.topic) ? form.topic : topics[0];
  const onTopic = usePermissions({ topic }).data;
  if (!topic) return html`<${Empty}>The group reads no topic that you can see.<//>`;
  return html`
    <div class="fields">
      <${Field} label="Topic">
        <select ...${bind("topic")} value=${topic}>${topics.map((name) => html`<option value=${name}>${name}</option>`)}</select>
      <//>
    </div>
    ${
      onTopic?.("topic", "read")
        ? html`<${TopicFailures} key=${topic} group=${group} topic=${topic} mayChange=${may("group", "read")} />`
        : onTopic && html`<${NotPermitted} needs=${["topic", "read"]} />`
    }
  `;
}
