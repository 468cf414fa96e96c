// The failures of a group on one topic: paused keys, dead letters and redrives.

import { useState } from "../../vendor/hooks.js";
import { get, path, post } from "../api.js";
import { Badge, Card, Confirmation, Empty, ErrorNotice, Field, Loaded, Name, Table, html } from "../components.js";
import * as format from "../format.js";
import { useAction, useForm, usePoll } from "../state.js";
import { topicsOf } from "./groups.js";
import { Key, MessageDialog, OffsetButton } from "./message.js";

const PAGE_SIZE = 20;
/** A list truncates keys to 256 bytes, so a key with this many characters may be incomplete. */
const LISTED_KEY_LENGTH_MIN = 64;
const REDRIVE_TONES = { running: "accent", paused: "warning", completed: "good" };

const failure = (it, length = 160) =>
  html`<${Badge}>${it.error_class}<//> <${Name} value=${it.error ?? ""} length=${length} />`;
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

/** Counts the dead letters that `filter` selects, and starts a redrive once the user confirms. */
function RedriveDialog({ group, topic, filter, onStart, onClose }) {
  const url = path`v1/groups/${group.group}/redrives`;
  const [form, bind] = useForm({ rate: "100", shadow: "" });
  const count = usePoll((signal) => post(url, { topic, ...filter, dry_run: true }, { signal }), [], null);
  async function start() {
    await post(url, { topic, ...filter, rate_per_s: Number(form.rate), shadow_group: form.shadow || undefined });
    onStart();
  }
  const summary = ({ matched, already_redriven, eligible, truncated }) => html`
    <p>
      The selection has ${truncated && "at least "}<strong>${format.plural(matched, "dead letter")}</strong>. Already
      redriven: ${format.count(already_redriven)}. A redrive delivers ${format.count(eligible)} once more, and cannot recall them.
    </p>
  `;
  const isShare = group.type === "share";
  return html`
    <${Confirmation} title="Redrive dead letters?" verb="Redrive" perform=${start} onClose=${onClose}>
      <${Loaded} poll=${count}>${summary}<//>
      <${Field} label="Messages per second"><input type="number" min="1" max="10000" required ...${bind("rate")} /><//>
      <${Field} label="Deliver copies to a shadow group instead${isShare ? " (optional)" : ""}">
        <input required=${!isShare} ...${bind("shadow")} />
      <//>
    <//>
  `;
}

async function skip(group, topic, paused) {
  const { partition, offset } = paused;
  const listed = paused.message_key ?? paused.message_key_base64 ?? "";
  const original = () => get(path`v1/topics/${topic}/partitions/${partition}/messages/${offset}`).catch(() => paused);
  const { message_key, message_key_base64 } = listed.length < LISTED_KEY_LENGTH_MIN ? paused : await original();
  // The broker skips the key's current failure, which may be a later message by now.
  const query = { topic, page_token: `${partition}:${offset}`, page_size: 1 };
  const [current] = (await get(path`v1/groups/${group.group}/paused-keys`, { query })).paused;
  if (`${current?.partition}:${current?.offset}` !== `${partition}:${offset}`) {
    throw new Error(`The message at offset ${offset} no longer blocks its key, so nothing was skipped.`);
  }
  const body = { topic, partition, message_key: message_key ?? undefined, message_key_base64 };
  await post(path`v1/groups/${group.group}/keys:skip`, body);
}

function PausedKeys({ group, topic, onRedrive }) {
  const [poll, pager] = usePagedList(path`v1/groups/${group.group}/paused-keys`, { topic }, 3_000);
  const [skipped, setSkipped] = useState(null);
  const actions = (it) => html`
    <div class="actions end nowrap">
      ${it.retry_at_ms === null && html`<button onClick=${() => onRedrive(onlyMessage(it))}>Redrive…</button>`}
      <button class="caution" onClick=${() => setSkipped(it)}>Skip…</button>
    </div>
  `;
  const state = ({ waits_for, retry_at_ms, error_class }) => {
    if (waits_for) return `held for partition ${waits_for.partition}, offset ${format.offset(waits_for.offset)}`;
    if (!error_class) return `delayed until ${format.clock(Number(retry_at_ms))}`;
    return retry_at_ms === null ? "dead-lettered" : `retry at ${format.clock(Number(retry_at_ms))}`;
  };
  const columns = [
    ["Key", (it) => html`<${Key} message=${it} />`, "nowrap"],
    ["Partition", (it) => it.partition, "number"],
    ["Offset", (it) => format.offset(it.offset), "number"],
    ["Attempts", (it) => it.attempts, "number"],
    ["Waiting", (it) => format.count(it.waiting), "number"],
    ["State", state, "nowrap"],
    ["Last error", (key) => (key.error_class ? failure(key) : "–"), "preview"],
    ["Actions", (key) => (key.waits_for ? "–" : actions(key)), "number"],
  ];
  const rowKey = (it) => `${it.partition}/${it.offset}`;
  return html`
    <${Card} title="Paused keys" note="Later messages of these keys wait for a failed or delayed one">
      <${Loaded} poll=${poll}>
        ${({ paused }) => html`<${Table} columns=${columns} rows=${paused} rowKey=${rowKey} empty="No key is paused." />`}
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
  ["Attempt", (it) => it.attempt, "number"],
  ["Failed", (it) => format.time(it.failed_ms), "nowrap"],
  ["Error", (it) => failure(it, 1024)],
];

function DeadLetterList({ group, topic, filter, onRedrive }) {
  // A filtered list scans the dead-letter topic, which counts against the tenant's quota.
  const [poll, pager] = usePagedList(path`v1/groups/${group.group}/dead-letters`, { topic, ...filter }, 5_000);
  const [opened, open] = useState(null);
  const status = (it) =>
    it.redriven
      ? html`<${Badge} tone="good">redriven<//>`
      : html`<button onClick=${() => onRedrive(onlyMessage(it))}>Redrive…</button>`;
  const columns = [
    ["Partition", (it) => it.partition, "number"],
    ["Offset", (it) => html`<${OffsetButton} message=${it} onOpen=${open} />`, "number"],
    ["Key", (it) => html`<${Key} message=${it} />`, "nowrap"],
    ["Failed", (it) => format.time(it.failed_ms), "nowrap"],
    ["Attempts", (it) => it.attempts, "number"],
    ["Last error", (it) => failure(it), "preview"],
    ["Actions", status, "number"],
  ];
  const rowKey = (it) => `${it.dead_letter_partition}/${it.dead_letter_offset}`;
  const table = ({ dead_letters, next_page_token }) => html`
    <${Table} columns=${columns} rows=${dead_letters} rowKey=${rowKey}
      empty=${next_page_token ? "Nothing matches on this page. Continue with the next one." : "There are no dead letters."} />
  `;
  return html`
    <${Loaded} poll=${poll}>${table}<//>
    ${pager}
    ${
      opened &&
      html`<${MessageDialog} message=${opened} onClose=${() => open(null)}>
      <h3>Attempt history</h3>
      <${Table} columns=${HISTORY_COLUMNS} rows=${opened.history} empty="No attempts were recorded." />
    <//>`
    }
  `;
}

function DeadLetterSearch({ group, topic, onRedrive }) {
  const [filter, setFilter] = useState({});
  const [form, bind] = useForm({ key: "", errorClass: "", from: "" });
  function search(event) {
    event.preventDefault();
    const from_ms = form.from ? new Date(form.from).getTime() : undefined;
    setFilter({ message_key: form.key || undefined, error_class: form.errorClass || undefined, from_ms });
  }
  const isFiltered = Object.values(filter).some((value) => value !== undefined);
  const redrive = html`<button onClick=${() => onRedrive(filter)}>Redrive ${isFiltered ? "matching" : "all"}…</button>`;
  return html`
    <${Card} title="Dead letters" note="Open an offset to see the message and its attempt history" actions=${redrive}>
      <form class="fields" onSubmit=${search}>
        <${Field} label="Key"><input placeholder="any" ...${bind("key")} /><//>
        <${Field} label="Error class">
          <select ...${bind("errorClass")}>
            <option value="">any</option>
            ${["transient", "permanent", "lease_expired"].map((name) => html`<option value=${name}>${name}</option>`)}
          </select>
        <//>
        <${Field} label="Failed since"><input type="datetime-local" ...${bind("from")} /><//>
        <button>Filter</button>
      </form>
      <${DeadLetterList} key=${JSON.stringify(filter)} group=${group} topic=${topic} filter=${filter}
        onRedrive=${onRedrive} />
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

function Redrives({ group, topic, poll }) {
  const [canceled, setCanceled] = useState(null);
  const change = ({ id }, verb) => post(path`v1/groups/${group.group}/redrives/${id}:${verb}`, {}).then(poll.reload);
  const progress = (field) => (it) => format.count(it.progress?.[field]);
  const controls = (it) =>
    html`<${RedriveControls} redrive=${it} change=${change} onCancel=${() => setCanceled(it)} />`;
  const columns = [
    ["Started", (it) => format.time(it.created_ms), "nowrap"],
    ["State", (it) => html`<${Badge} tone=${REDRIVE_TONES[it.state]}>${it.state}<//>`],
    ["Delivers to", (it) => html`<${Name} value=${it.shadow_group ?? it.group} />`],
    ["Rate", (it) => format.rate(it.rate_per_s), "number"],
    ["Redriven", progress("redriven"), "number"],
    ["Ignored", progress("ignored"), "number"],
    ["Deferred", progress("deferred"), "number"],
    ["Expired", progress("expired"), "number"],
    ["Actions", controls, "number"],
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

function TopicFailures({ group, topic }) {
  const [filter, setFilter] = useState(null);
  const redrives = usePoll((signal) => get(path`v1/groups/${group.group}/redrives`, { signal }), []);
  const scope = { group, topic, onRedrive: setFilter };
  return html`
    ${group.type === "share" && html`<${PausedKeys} ...${scope} />`}
    <${DeadLetterSearch} ...${scope} />
    <${Redrives} ...${scope} poll=${redrives} />
    ${filter && html`<${RedriveDialog} ...${scope} filter=${filter} onStart=${redrives.reload} onClose=${() => setFilter(null)} />`}
  `;
}

export function DeadLetters({ group }) {
  const topics = topicsOf(group);
  const [form, bind] = useForm({ topic: topics[0] });
  const topic = topics.includes(form.topic) ? form.topic : topics[0];
  if (!topic) return html`<${Empty}>The group reads no topic that you can see.<//>`;
  return html`
    <div class="fields">
      <${Field} label="Topic">
        <select ...${bind("topic")} value=${topic}>${topics.map((name) => html`<option value=${name}>${name}</option>`)}</select>
      <//>
    </div>
    <${TopicFailures} key=${topic} group=${group} topic=${topic} />
  `;
}
