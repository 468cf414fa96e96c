// One topic: its partitions, hot keys and settings, and the tabs for its messages.

import { useRef } from "../../vendor/hooks.js";
import { get, path, request } from "../api.js";
import { Chart } from "../chart.js";
import {
  Badge,
  Card,
  ConfirmButton,
  Loaded,
  Name,
  Notice,
  Page,
  Stats,
  Table,
  Tabs,
  html,
  isMirrored,
} from "../components.js";
import * as format from "../format.js";
import { link, usePoll } from "../state.js";
import { Key } from "./message.js";
import { Browser, Tail } from "./messages.js";
import { Publish } from "./publish.js";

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
    ["Partition", (key) => key.partition, "number"],
    ["Messages", (key) => format.rate(key.records_per_s), "number"],
    ["Bytes", (key) => format.byteRate(key.bytes_per_s), "number"],
    ["Share", (key) => `${key.percent}%`, "number"],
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

function Partitions({ topic, time }) {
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
  const replicas = (state) => html`
    <div class="actions">
      ${state.error && html`<${Badge} tone="bad">${state.error.type}<//>`}
      ${state.replicas.map((replica) => html`<${Replica} ...${replica} />`)}
    </div>
  `;
  const columns = [
    ["Partition", (state) => html`<a href=${messages(state)}>${state.partition}</a>`],
    ["Log start", (state) => format.offset(state.log_start_offset), "number"],
    ["High watermark", (state) => format.offset(state.high_watermark), "number"],
    ["Messages", (state) => format.rate(state.rate), "number"],
    ["Size", (state) => format.bytes(state.log_bytes), "number"],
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

function Settings({ topic }) {
  const columns = [
    ["Setting", ([name]) => name, "code"],
    ["Value", ([, value]) => html`<${Name} value=${value} />`, "code"],
  ];
  return html`
    <${Card} title="Settings" note="The settings that differ from the defaults">
      <${Table} columns=${columns} rows=${Object.entries(topic.settings)}
        empty="The topic has only default settings, or you may not see its settings." />
    <//>
  `;
}

const TABS = [
  ["partitions", "Partitions", Partitions],
  ["messages", "Messages", Browser],
  ["tail", "Live tail", Tail],
  ["publish", "Publish", Publish],
  ["settings", "Settings", Settings],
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
  const [tab, , Content] = TABS.find(([id]) => id === parameters.tab) ?? TABS[0];
  async function remove() {
    await request("DELETE", path`v1/topics/${name}`);
    location.hash = link("topics");
  }
  const deletion = html`
    <${ConfirmButton} title="Delete this topic?" verb="Delete topic" phrase=${name} perform=${remove}>
      <p>This deletes <strong><${Name} value=${name} length=${400} /></strong> and all of its messages permanently.</p>
    <//>
  `;
  return html`
    <${Page} title=${name} parent=${{ view: "topics", label: "Topics" }} actions=${poll.data && deletion}>
      ${poll.data && isMirrored(poll.data) && html`<${MirrorNotice} />`}
      <${Tabs} tabs=${TABS} current=${tab} href=${(tab) => link("topic", { topic: name, tab })} />
      <${Loaded} poll=${poll}>
        ${(topic) => html`<${Content} key=${topic.id} topic=${topic} time=${poll.loadedAt} parameters=${parameters} />`}
      <//>
    <//>
  `;
}
