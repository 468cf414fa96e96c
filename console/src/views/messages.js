// The message browser and the live tail. Both read without a group, so they change no offsets.

import { useEffect, useRef, useState } from "../../vendor/hooks.js";
import { get, path, post } from "../api.js";
import { Badge, Card, ErrorNotice, IntegerField, Loaded, Warnings, html } from "../components.js";
import * as format from "../format.js";
import { isDenied, link, useAction, useForm, usePoll } from "../state.js";
import { parseInteger } from "../units.js";
import { FilterForm, MESSAGE_FIELDS, hasFilter, useMessageFilter } from "./filter.js";
import { MessageTable, describeError } from "./message.js";

const PAGE_MESSAGES = 50;
const PAGE_BYTES = 4 << 20;
/** The newest messages of a topic take one request for each of at most this many partitions. */
const SAMPLED_PARTITIONS_MAX = 16;
const TAIL_MESSAGES = 100;
const TAIL_CHARACTERS_MAX = 16 << 20;
/** A tail that is further behind continues at the end of the topic. */
const TAIL_BACKLOG_MAX = 500;
/** With a filter, the user waits for particular messages, so the tail tries much longer to catch up. */
const FILTERED_BACKLOG_MAX = 1_000_000;
const TAIL_INTERVAL_MS = 500;

const read = (topic, body, signal) => post(path`v1/topics/${topic}/messages:read`, body, { signal });
const newestFirst = (a, b) => Number(b.timestamp_ms) - Number(a.timestamp_ms) || format.distance(a.offset, b.offset);

/** Reads up to `count` messages of a partition from `offset`, or else its last ones. */
async function readPage(topic, state, offset, count, signal) {
  if (state.error) throw new Error(describeError(state));
  const [first, end] = [BigInt(state.log_start_offset), BigInt(state.high_watermark)];
  const requested = offset ? BigInt(offset) : end - BigInt(count);
  const start = requested < first ? first : requested > end ? end : requested;
  const positions = [{ partition: state.partition, offset: start }];
  const max_bytes = Math.ceil((PAGE_BYTES * count) / PAGE_MESSAGES);
  const { messages, next_offsets, errors } = await read(topic, { positions, max_messages: count, max_bytes }, signal);
  return { messages, warnings: errors.map(describeError), first, end, start, next: BigInt(next_offsets[0].offset) };
}

async function readNewest(topic, states, signal) {
  const filled = states.filter((state) => state.high_watermark > state.log_start_offset);
  const sampled = filled.slice(0, SAMPLED_PARTITIONS_MAX);
  const count = Math.ceil(PAGE_MESSAGES / sampled.length);
  const pages = await Promise.all(sampled.map((state) => readPage(topic, state, null, count, signal)));
  const warnings = [...pages.flatMap((page) => page.warnings), ...states.filter((it) => it.error).map(describeError)];
  if (filled.length > sampled.length) {
    warnings.unshift(
      `Only ${sampled.length} of the ${format.count(filled.length)} partitions with messages are shown.`,
    );
  }
  return { messages: pages.flatMap((page) => page.messages).sort(newestFirst), warnings };
}

function Position({ partition, offset, onSubmit }) {
  const [form, bind] = useForm({ partition, offset });
  const submit = useAction(() =>
    form.partition ? onSubmit(String(parseInteger(form.partition, "the partition")), form.offset) : onSubmit("", ""),
  );
  return html`
    <form class="fields" onSubmit=${submit.run}>
      <${IntegerField} label="Partition" placeholder="all" ...${bind("partition")} />
      <${IntegerField} label="From offset" size="20" pattern="[0-9]+" placeholder="newest" disabled=${!form.partition} ...${bind("offset")} />
      <button class="primary">Show</button>
    </form>
    <${ErrorNotice} error=${submit.error} />
  `;
}

export function Browser({ topic, parameters }) {
  const [partition, offset] = [parameters.partition, parameters.offset].map((it) => (/^\d+$/.test(it) ? it : ""));
  const load = async (signal) => {
    const states = (await get(path`v1/topics/${topic.name}`, { signal })).partition_states;
    if (!partition) return readNewest(topic.name, states, signal);
    if (!states[Number(partition)]) throw new Error(`The topic has no partition ${partition}`);
    return readPage(topic.name, states[Number(partition)], offset, PAGE_MESSAGES, signal);
  };
  const poll = usePoll(load, [partition, offset], null);
  function show(newPartition, newOffset) {
    if (newPartition === partition && String(newOffset) === offset) poll.reload();
    else
      location.hash = link("topic", { topic: topic.name, tab: "messages", partition: newPartition, offset: newOffset });
  }
  function pager({ first, end, start, next }) {
    const older = start - BigInt(PAGE_MESSAGES);
    return html`
      <div class="pager">
        <span class="muted">Log start ${format.offset(first)}, high watermark ${format.offset(end)}</span>
        <button disabled=${start <= first} onClick=${() => show(partition, first)}>Oldest</button>
        <button disabled=${start <= first} onClick=${() => show(partition, older < first ? first : older)}>Older</button>
        <button disabled=${next >= end} onClick=${() => show(partition, next)}>Newer</button>
        <button onClick=${() => show(partition, "")}>Newest</button>
      </div>
    `;
  }
  const content = (page) => html`
    <${Warnings} items=${page.warnings} />
    ${partition && pager(page)}
    <${MessageTable} messages=${page.messages} empty="There are no messages here." />
  `;
  const shown = partition ? `Partition ${partition}, in offset order` : "The newest messages of each partition";
  const note = `${shown}. Aborted messages, and all from an open transaction on, appear only in a search.`;
  return html`
    <${Card} title="Messages" note=${note}>
      <${Position} key="${partition}/${offset}" partition=${partition} offset=${offset} onSubmit=${show} />
      <${Loaded} poll=${poll}>${content}<//>
    <//>
  `;
}

/** Keeps the first messages within the limits of the tail. */
function bounded(messages) {
  let characters = 0;
  return messages.slice(0, TAIL_MESSAGES).filter((message) => {
    const fits = characters < TAIL_CHARACTERS_MAX;
    characters += message.characters;
    return fits;
  });
}

/** Reads once from `positions`, a map from partition to offset, and advances them. */
async function advance(topic, positions, filter, signal) {
  const warnings = [];
  for (const state of topic.partition_states) {
    if (state.error && !positions.has(state.partition)) warnings.push(describeError(state));
    // Retention can pass a paused tail.
    else if (!state.error && !(positions.get(state.partition) >= state.log_start_offset)) {
      positions.set(state.partition, state.high_watermark);
    }
  }
  if (positions.size === 0) return { messages: [], skipped: 0, warnings };
  const requested = [...positions].map(([partition, offset]) => ({ partition, offset }));
  const body = { positions: requested, filter, max_messages: TAIL_MESSAGES, max_wait_ms: 5_000 };
  const { messages, next_offsets, errors } = await read(topic.name, body, signal);
  signal.throwIfAborted();
  // The tail starts at the high watermark, which may be past an open transaction.
  const endOf = (it) => (it.last_stable_offset > it.offset ? it.last_stable_offset : it.offset);
  const backlog = format.sum(next_offsets, (it) => format.distance(it.offset, endOf(it)));
  const isSelective = filter !== undefined && messages.length < TAIL_MESSAGES;
  const skips = backlog > (isSelective ? FILTERED_BACKLOG_MAX : TAIL_BACKLOG_MAX);
  for (const it of next_offsets) positions.set(it.partition, skips ? endOf(it) : it.offset);
  for (const message of messages) {
    const fields = [message, ...message.headers].flatMap(Object.values);
    message.characters = format.sum(fields, (field) => field?.length);
  }
  const isBehind = !skips && backlog > TAIL_BACKLOG_MAX && errors.length === 0;
  return { messages, isBehind, skipped: skips ? backlog : 0, warnings: [...warnings, ...errors.map(describeError)] };
}

function FilteredTail({ topic, parameters }) {
  const getFilter = useMessageFilter(topic, parameters);
  const [isRunning, setRunning] = useState(true);
  const [tail, setTail] = useState({ messages: [], skipped: 0, warnings: [] });
  const positions = useRef(new Map());
  const latest = useRef();
  latest.current = topic;

  useEffect(() => {
    if (!isRunning) return;
    const controller = new AbortController();
    let timer;
    async function step() {
      try {
        const { signal } = controller;
        const page = await advance(latest.current, positions.current, await getFilter({ signal }), signal);
        const { messages, skipped, warnings, isBehind } = page;
        messages.sort(newestFirst);
        setTail((old) => ({
          messages: bounded([...messages, ...old.messages]),
          skipped: old.skipped + skipped,
          warnings,
        }));
        schedule(isBehind ? 0 : TAIL_INTERVAL_MS);
      } catch (error) {
        if (controller.signal.aborted) return;
        setTail((old) => ({ ...old, error }));
        if (isDenied(error) || error.status === 400) setRunning(false);
        else schedule(4 * TAIL_INTERVAL_MS);
      }
    }
    function schedule(delayMs) {
      timer = setTimeout(() => (document.hidden ? schedule(delayMs) : step()), delayMs);
    }
    step();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [isRunning]);

  const [tone, status] = !isRunning ? ["", "Paused"] : tail.error ? ["warning", "Retrying"] : ["good", "Live"];
  const actions = html`
    <${Badge} tone=${tone}>${status}<//>
    <button onClick=${() => setRunning(!isRunning)}>${isRunning ? "Pause" : "Resume"}</button>
    <button onClick=${() => setTail({ ...tail, messages: [], skipped: 0 })}>Clear</button>
  `;
  const skipped = tail.skipped > 0 ? `. ${format.plural(tail.skipped, "message")} skipped to keep up` : "";
  return html`
    <${Card} title="Live tail" note="The last ${TAIL_MESSAGES} ${hasFilter(parameters) ? "matches" : "messages"}, newest first${skipped}" actions=${actions}>
      <${FilterForm} parameters=${parameters} fields=${MESSAGE_FIELDS} verb="Filter" />
      <${ErrorNotice} error=${tail.error} />
      <${Warnings} items=${tail.warnings} />
      <${MessageTable} messages=${tail.messages} empty=${isRunning ? "Waiting for new messages…" : "The tail is paused."} />
    <//>
  `;
}

/** Another filter starts a new tail. */
export const Tail = (properties) => html`<${FilteredTail} key=${JSON.stringify(properties.parameters)} ...${properties} />`;
