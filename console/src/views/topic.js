// One topic: its partitions and hot keys, and the tabs for its messages, groups and settings.

import { useRef } from "../../vendor/hooks.js";
import { get, path } from "../api.js";
import { ChangeConfirmation } from "../changes.js";
import { Chart } from "../chart.js";
import {
  Badge,
  Card,
  ConfirmButton,
  Loaded,
  Name,
  Notice,
  Page,
  PermittedTabs,
  Stats,
  Table,
  html,
  isMirrored,
  numberColumn,
} from "../components.js";
import * as format from "../format.js";
import { usePermissions } from "../permissions.js";
import { link, usePoll } from "../state.js";
import { TopicGroups } from "./groups.js";
import { Key } from "./message.js";
import { Browser, Tail } from "./messages.js";
import { Publish } from "./publish.js";
import { Search } from "./search.js";
import { TopicSettings } from "./settings.js";
import { Trace } from "./trace.js";

const retained = (state) => (state.error ? null : format.distance(state.log_start_offset, state.high_watermark));

/** Adds the rate at which each high watermark has advanced since the previous description. */
function withRates(topic, previous) {
  const loadedAt = performance.now();
  for (const state of topic.partition_states) {
    const before = previous?.id === topic.id ? previous.partition_states[state.partition] : null;
    if (state.error || !before || before.error) continue;
    const added = format.distance(before.high_watermark, state.high_watermark);
    state.rate = Math.max(0, (1000 * added) / (loadedAt - previous.loadedAt));
  }
  return { ...topic, loadedAt };
}

function Replica({ broker, zone, core, role, in_sync }) {
  const tone = !in_sync ? "warning" : role === "leader" ? "accent" : "";
  const state = [role !== "voter" && role, !in_sync && "out of sync"].filter(Boolean).join(", ");
  return html`<${Badge} tone=${tone}>broker ${broker} (${zone}), core ${core}${state && `: ${state}`}<//>`;
}

function HotKeys({ states }) {
  const keys = states.flatMap(({ partition, hot_keys = [] }) => hot_keys.map((key) => ({ ...key, partition })));
  const columns = [
    ["Key", (key) => html`<${Key} message=${key} />${key.key_bytes > 128 && "…"}`],
    numberColumn("Partition", (key) => key.partition, String),
    numberColumn("Messages", (key) => key.records_per_s, format.rate),
    numberColumn("Bytes", (key) => key.bytes_per_s, format.byteRate),
    ["Share", (key) => `${key.percent}%`, "number", (key) => key.percent],
  ];
  const empty = states.some((state) => state.hot_keys)
    ? "No key is hot."
    : "Hot keys require an available partition and permission to read the topic.";
  return html`
    <${Card} title="Hot keys" note="Keys with at least 10% of a partition's load and 100 kB/s, estimated from a sample">
      <${Table} columns=${columns} rows=${keys.sort((a, b) => b.bytes_per_s - a.bytes_per_s)} empty=${empty}
        pageSize=${5} />
    <//>
  `;
}

function Partitions({ topic, time, may }) {
  const states = topic.partition_states;
  const rate = format.total(states, (state) => state.rate);
  const unavailable = states.filter((state) => state.error).length;
  const stats = [
    ["Partitions", format.count(topic.partitions)],
    ["Unavailable", format.count(unavailable), unavailable > 0 && "bad"],
    ["Retained offsets", format.orUnknown(format.count)(format.total(states, retained))],
    ["Size on the leaders", format.orUnknown(format.bytes)(format.total(states, (state) => state.log_bytes))],
    ["Durability", topic.durability],
  ];
  const messages = ({ partition }) => link("topic", { topic: topic.name, tab: "messages", partition });
  const number = (state) =>
    may("topic", "read") ? html`<a href=${messages(state)}>${state.partition}</a>` : state.partition;
  const replicas = (state) => html`
    <div class="actions">
      ${state.error && html`<${Badge} tone="bad">${state.error.type}<//>`}
      ${state.replicas.map((replica) => html`<${Replica} ...${replica} />`)}
    </div>
  `;
  const columns = [
    ["Partition", number, "", (state) => state.partition],
    numberColumn("Log start", (state) => state.log_start_offset, format.offset),
    numberColumn("High watermark", (state) => state.high_watermark, format.offset),
    numberColumn("Messages", (state) => state.rate, format.rate),
    numberColumn("Size", (state) => state.log_bytes, format.bytes),
    ["Replicas", replicas],
  ];
  return html`
    <${Stats} items=${stats} />
    <div class="columns">
      <${Card} title="Throughput">
        <${Chart} id="topic/${topic.id}" title="Messages" labels=${["in"]} time=${time} values=${[rate]}
          format=${format.rate} />
      <//>
      <${HotKeys} states=${states} />
    </div>
    <${Card} title="Partitions"><${Table} columns=${columns} rows=${states} /><//>
  `;
}

const TABS = [
  ["partitions", "Partitions", Partitions],
  ["consumers", "Consumers", TopicGroups],
  ["messages", "Messages", Browser, ["topic", "read"]],
  ["search", "Search", Search, ["topic", "read"]],
  ["trace", "Trace", Trace, ["topic", "read"]],
  ["tail", "Live tail", Tail, ["topic", "read"]],
  ["publish", "Publish", Publish, ["topic", "write"]],
  ["settings", "Settings", TopicSettings, ["topic", "describe_configs"]],
];

const MirrorNotice = () =>
  html`<${Notice}>This topic is a read-only mirror. It rejects publishes until it is promoted.<//>`;

export function Topic({ parameters }) {
  const name = parameters.topic;
  const previous = useRef();
  const poll = usePoll(
    async (signal) => {
      previous.current = withRates(await get(path`v1/topics/${name}`, { signal }), previous.current);
      return previous.current;
    },
    [name],
  );
  const permissions = usePermissions({ topic: name });
  const may = permissions.data;
  const deletion = html`
    <${ConfirmButton} dialog=${ChangeConfirmation} title="Delete this topic?" verb="Delete topic" phrase=${name}
      change=${() => ({ method: "DELETE", url: path`v1/topics/${name}` })} onChange=${() => (location.hash = link("topics"))}>
      <p>This deletes <strong><${Name} value=${name} length=${400} /></strong> and all of its messages permanently.</p>
    <//>
  `;
  const href = (tab) => link("topic", { topic: name, tab });
  const content = (Content) => html`
    <${Loaded} poll=${poll}>
      ${(topic) => html`<${Content} key=${topic.id} topic=${topic} time=${poll.loadedAt} parameters=${parameters} may=${may} />`}
    <//>
  `;
  return html`
    <${Page} title=${name} parent=${{ view: "topics", label: "Topics" }} actions=${poll.data && may?.("topic", "delete") && deletion}>
      ${poll.data && isMirrored(poll.data) && html`<${MirrorNotice} />`}
      ${
        may
          ? html`<${PermittedTabs} tabs=${TABS} current=${parameters.tab} href=${href} may=${may}>${content}<//>`
          : html`<${Loaded} poll=${permissions} />`
      }
    <//>
  `;
}
