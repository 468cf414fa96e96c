// The failures of a group on one topic: paused keys, dead letters and redrives.

import { useEffect, useState } from "../../vendor/hooks.js";
import { get, path, post } from "../api.js";
import { ChangeConfirmation } from "../changes.js";
import {
  Badge,
  Card,
  Choice,
  Confirmation,
  Empty,
  ErrorNotice,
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
import { postPages, sortableUnlessPaged, usePagedList } from "../paging.js";
import { usePermissions } from "../permissions.js";
import { withStoredKey } from "../schemas.js";
import { isDenied, link, useAction, useForm, usePoll } from "../state.js";
import { parseInteger } from "../units.js";
import { FilterForm, filterOfUrl } from "./filter.js";
import { topicsOf, waitingDeadLetters } from "./groups.js";
import { Failure, Key, MessageDialog, MessageName, OffsetButton, keyOf } from "./message.js";
import { PausedKeys } from "./paused_keys.js";

const FILTER_FIELDS = ["key", "class", "from"];
const REDRIVE_TONES = { running: "accent", paused: "warning", completed: "good", nothing_redriven: "warning" };
/** The tone and the explanation of each status in which a dead letter can no longer be redriven to its group. */
const FINAL_STATUSES = {
  redriven: ["good", "It was delivered to the group again."],
  skipped: ["", "The group has continued without it."],
  discarded: ["", "It was given up."],
  obsolete: ["", "The group no longer expects it, for example after a reset."],
};

const isFiltered = (filter) => Object.values(filter).some((value) => value !== undefined);

/** The fields of a request for a selection, which is `{ message }` or `{ filter }`. */
function fieldsOf(topic, { message, filter }) {
  if (!message) return { topic, ...filter };
  return { topic, partition: message.partition, from_offset: message.offset, to_offset: BigInt(message.offset) + 1n };
}

/** Says in a question what a selection covers. */
function SelectionName({ topic, selection: { message, filter } }) {
  if (message) return html`<p>This concerns the <${MessageName} message=${{ ...message, topic }} noun="dead letter" />.</p>`;
  const key = keyOf(filter) !== undefined && html` of the key <${Key} message=${{ ...filter, topic }} />`;
  const errorClass = filter.error_class && ` with the error class ${filter.error_class}`;
  const since = filter.from_ms !== undefined && ` since ${format.time(filter.from_ms)}`;
  return html`<p>
    This concerns ${isFiltered(filter) ? "the" : "all"} dead letters${key} in the topic <strong><${Name} value=${topic} /></strong>${errorClass}${since}.
  </p>`;
}

/** Counts the dead letters of a selection, and starts a redrive once the user confirms. */
function RedriveDialog({ group, topic, selection, onChange, onClose }) {
  const selected = fieldsOf(topic, selection);
  const url = path`v1/groups/${group.group}/redrives`;
  const [form, bind] = useForm({ rate: "100", shadow: "" });
  const shadow_group = form.shadow.trim() || undefined;
  async function start({ scope }) {
    await post(url, { ...selected, scope, rate_per_s: parseInteger(form.rate, "the rate"), shadow_group });
    onChange();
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
    <${SelectionName} topic=${topic} selection=${selection} />
    <${IntegerField} label="Messages per second" required ...${bind("rate")} />
    <${Field} label="Deliver copies to a shadow group instead${isShare ? " (optional)" : ""}">
      <input required=${!isShare} ...${bind("shadow")} />
    <//>
  `;
  return html`
    <${PreviewConfirmation} title="Redrive dead letters?" verb="Redrive" perform=${start} onClose=${onClose} lead=${fields}
      preview=${(signal) => post(url, { ...selected, dry_run: true }, { signal })} isPointless=${isPointless}>
      ${summary}
    <//>
  `;
}

/** Counts the open dead letters of a selection, and gives those up once the user confirms. */
function DiscardDialog({ group, topic, selection, onChange, onClose }) {
  const url = path`v1/groups/${group.group}/dead-letters:discard`;
  const send = (body, signal) => postPages(url, { ...fieldsOf(topic, selection), ...body }, signal);
  async function count(signal) {
    const pages = await send({ dry_run: true }, signal);
    return { discarded: format.sum(pages, (page) => page.discarded), scope: pages[0].scope };
  }
  return html`
    <${PreviewConfirmation} title="Discard dead letters?" verb="Discard" lead=${html`<${SelectionName} topic=${topic} selection=${selection} />`}
      preview=${count} isPointless=${({ discarded }) => discarded === 0} perform=${({ scope }) => send({ scope }).then(onChange)} onClose=${onClose}>
      ${({ discarded }) => html`<p>
        The group gives up <strong>${format.plural(discarded, "waiting dead letter")}</strong> for good. A discarded message
        cannot be redriven to this group, and a key that it has paused continues without it.
      </p>`}
    <//>
  `;
}

const HISTORY_COLUMNS = [
  numberColumn("Attempt", (it) => it.attempt, String),
  ["Failed", (it) => format.time(it.failed_ms), "nowrap", (it) => it.failed_ms],
  ["Error", (it) => html`<${Failure} ...${it} length=${1024} />`],
];

/** Redrives a dead letter with a text payload that the user has edited. */
function CorrectionDialog({ group, topic, selection, onChange, onClose }) {
  const deadLetter = selection.message;
  const [lines, setLines] = useState(() => splitLines(deadLetter.payload));
  const edit = ({ currentTarget: { value, selectionEnd } }) => setLines((old) => applyEdit(old, value, selectionEnd));
  const { dead_letter_partition, dead_letter_offset } = deadLetter;
  const body = { topic, dead_letter_partition, dead_letter_offset, payload: joinLines(lines) };
  return html`
    <${Confirmation} title="Redrive with another payload?" verb="Redrive" onClose=${onClose}
      perform=${() => post(path`v1/groups/${group.group}/dead-letters:correct`, body).then(onChange)}>
      <${SelectionName} topic=${topic} selection=${selection} />
      <p>The message keeps its id, key and headers. Only this group receives the new payload.</p>
      <${Field} label="Payload"><textarea rows="10" spellcheck=${false} value=${lines.text} onInput=${edit} /><//>
    <//>
  `;
}

/** Says how many dead letters wait. The open ones are part 0 of the list, so a first page that passes them has them all. */
function describeWaiting({ rows, start, next }, estimate) {
  const isFirst = start.part === 0 && !start.token;
  const listed = rows.filter((it) => it.status === "waiting").length;
  if (isFirst && next?.part !== 0 && rows.every((it) => it.status)) return `${format.count(listed)} waiting. `;
  if (estimate > listed) return `About ${format.count(estimate)} waiting. `;
  return isFirst ? `At least ${format.count(listed)} waiting. ` : "";
}

/** `ask(dialog, selection)` opens a question, unless the user may change nothing. */
function DeadLetterList({ group, topic, filter, round, ask, onDenied }) {
  const queries = [true, false].map((open) => ({ topic, ...filter, open }));
  const listing = { url: path`v1/groups/${group.group}/dead-letters`, field: "dead_letters", queries };
  // The list scans the dead-letter topic, which counts against the tenant's quota.
  const [poll, pager] = usePagedList(listing, { name: "dead letters", round, intervalMs: 5_000 });
  useEffect(() => onDenied(isDenied(poll.error)), [poll.error]);
  const [opened, open] = useState(null);
  const mayCorrect = usePermissions({ topic }).data?.("topic", "write") && group.type === "share";
  const actions = (message) => html`
    <div class="actions end nowrap">
      <button onClick=${() => ask(RedriveDialog, { message })}>Redrive…</button>
      ${mayCorrect && typeof message.payload === "string" && html`<button onClick=${() => ask(CorrectionDialog, { message })}>Correct…</button>`}
      <button class="caution" onClick=${() => ask(DiscardDialog, { message })}>Discard…</button>
    </div>
  `;
  function status(it) {
    if (!it.status || it.status === "waiting") return ask ? actions(it) : html`<${Badge}>${it.status ?? "unknown"}<//>`;
    const [tone, explanation] = FINAL_STATUSES[it.status] ?? [];
    return html`<span title=${explanation}><${Badge} tone=${tone}>${it.status}<//></span>`;
  }
  const columns = [
    numberColumn("Partition", (it) => it.partition, String),
    ["Offset", (it) => html`<${OffsetButton} message=${it} onOpen=${open} />`, "number", (it) => it.offset],
    ["Key", (it) => html`<${Key} message=${it} />`, "key", keyOf],
    ["Failed", (it) => format.time(it.failed_ms), "time", (it) => it.failed_ms],
    numberColumn("Attempts", (it) => it.attempts, String),
    ["Last error", (it) => html`<${Failure} ...${it} />`, "preview"],
    [ask ? "Actions" : "State", status, "number"],
  ];
  const rowKey = (it) => `${it.dead_letter_partition}/${it.dead_letter_offset}`;
  // One that is resolved between the two requests of a page is in both responses.
  const distinct = (rows) => [...new Map(rows.map((it) => [rowKey(it), it])).values()];
  const none = isFiltered(filter) ? "No dead letter matches the filter." : "There are no dead letters.";
  const table = ({ rows, next }) => html`
    <${Table} columns=${sortableUnlessPaged(columns, pager)} rows=${distinct(rows)} rowKey=${rowKey}
      empty=${next ? "Nothing matches on this page. Continue with the next one." : none} />
  `;
  const extent = isFiltered(filter) ? "matching" : "all";
  const selectionActions = html`
    <button onClick=${() => ask(RedriveDialog, { filter })}>Redrive ${extent}…</button>
    <button class="caution" onClick=${() => ask(DiscardDialog, { filter })}>Discard ${extent}…</button>
  `;
  const waiting = poll.data ? describeWaiting(poll.data, isFiltered(filter) ? null : waitingDeadLetters(group, topic)) : "";
  return html`
    <${Card} title="Dead letters" note="${waiting}Open an offset to see the message and its attempt history."
      actions=${ask && selectionActions}>
      <${Loaded} poll=${poll}>${table}<//>
      ${pager}
      ${
        opened &&
        html`<${MessageDialog} message=${opened} onClose=${() => open(null)}>
          <h3>Attempt history</h3>
          <${Table} columns=${HISTORY_COLUMNS} rows=${opened.history} empty="No attempts were recorded." isInDialog />
        <//>`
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

function Redrives({ group, topic, mayChange, round }) {
  const url = path`v1/groups/${group.group}/redrives`;
  const poll = usePoll((signal) => get(url, { signal }), [], undefined, round);
  const [canceled, setCanceled] = useState(null);
  const change = ({ id }, verb) => post(`${url}/${id}:${verb}`, {}).then(poll.reload);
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
        html`<${ChangeConfirmation} title="Cancel this redrive?" verb="Cancel redrive" onChange=${poll.reload} onClose=${() => setCanceled(null)}
        change=${() => ({ method: "POST", url: `${url}/${canceled.id}:cancel`, body: {} })}>
        <p>
          The remaining dead letters of the topic <strong><${Name} value=${topic} /></strong> stay in place. Messages that were
          already redriven are not recalled.
        </p>
      <//>`
      }
    <//>
  `;
}

/** The filter that the URL describes, with the key as the group's dead letters store it. */
function loadFilter(group, topic, parameters, signal) {
  async function* scan() {
    let page_token;
    do {
      const page = await get(path`v1/groups/${group.group}/dead-letters`, { query: { topic, page_token }, signal });
      if (page.dead_letters.length > 0) yield page.dead_letters;
      page_token = page.next_page_token;
    } while (page_token);
  }
  const { key, encoding, from } = parameters;
  return withStoredKey(topic, { ...filterOfUrl({ key, encoding, from }), error_class: parameters.class || undefined }, scan);
}

function TopicFailures({ group, topic, parameters, mayChange }) {
  const [repeats, setRepeats] = useState(0);
  const filtering = usePoll(async (signal) => loadFilter(group, topic, parameters, signal), [parameters, repeats], null);
  // Each change reloads all lists.
  const [round, setRound] = useState(0);
  const [asked, setAsked] = useState(null);
  // Like the list, a redrive must read the dead-letter topic, whose name the user may not be allowed to look up.
  const [isListDenied, setListDenied] = useState(false);
  const ask = mayChange && !isListDenied && ((dialog, selection) => setAsked({ dialog, selection }));
  const scope = { group, topic, mayChange, round, onChange: () => setRound((old) => old + 1) };
  const lists = (filter) => html`
    ${group.type === "share" && html`<${PausedKeys} ...${scope} filter=${filter} onRedrive=${ask && ((it) => ask(RedriveDialog, it))} />`}
    <${DeadLetterList} ...${scope} filter=${filter} ask=${ask} onDenied=${setListDenied} />
  `;
  return html`
    <${FilterForm} view="group" parameters=${parameters} fields=${FILTER_FIELDS} verb="Filter" onRepeat=${() => setRepeats(repeats + 1)} />
    <${Loaded} poll=${filtering}>${lists}<//>
    <${Redrives} ...${scope} />
    ${asked && html`<${asked.dialog} ...${scope} selection=${asked.selection} onClose=${() => setAsked(null)} />`}
  `;
}

export function DeadLetters({ group, parameters, may }) {
  const topics = topicsOf(group);
  const { topic } = parameters;
  const select = (topic) => location.replace(link("group", { ...parameters, topic }));
  // The URL always names the topic, so that it shows the same one when the group has gained another.
  const preferred = topics.find((name) => waitingDeadLetters(group, name) > 0) ?? topics[0];
  useEffect(() => void (!topic && preferred && select(preferred)), [topic, preferred]);
  const onTopic = usePermissions({ topic }).data;
  if (topics.length === 0) return html`<${Empty}>The group reads no topic that you can see.<//>`;
  if (!topic) return null;
  function content() {
    if (!topics.includes(topic)) return html`<${Empty}>The group does not read this topic. Choose another.<//>`;
    if (!onTopic?.("topic", "read")) return onTopic && html`<${NotPermitted} needs=${["topic", "read"]} />`;
    return html`<${TopicFailures} key=${topic} group=${group} topic=${topic} parameters=${parameters} mayChange=${may("group", "read")} />`;
  }
  return html`
    <div class="fields">
      <${Choice} label="Topic" options=${[...new Set([...topics, topic])]} value=${topic} onInput=${(event) => select(event.currentTarget.value)} />
    </div>
    ${content()}
  `;
}
