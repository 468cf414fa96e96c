// The list of topics.

import { useRef, useState } from "../../vendor/hooks.js";
import { list } from "../api.js";
import { ChangeForm } from "../changes.js";
import {
  Badge,
  Card,
  Choice,
  Field,
  IntegerField,
  Loaded,
  Page,
  Table,
  TopicLink,
  html,
  isMirrored,
  numberColumn,
  qualified,
  textColumn,
  useFilter,
} from "../components.js";
import * as format from "../format.js";
import { link, otherTenant, useForm, usePoll } from "../state.js";
import { formatSetting, parseInteger, parseSetting } from "../units.js";
import { GroupLink, ORDERS, omissionNote, useReaders } from "./groups.js";
import { TenantSwitch } from "./users.js";

const LISTED_GROUPS_MAX = 3;
const ORDER = "corelog.order";
const UNSET_ORDER = "default";
const ORDER_CHOICES = {
  [UNSET_ORDER]: "Each share group keeps key order, unless it sets another or a Kafka share consumer starts it.",
  ...ORDERS,
};

/** Parses the nonempty lines of `text` as pairs. */
export function parsePairs(text, separator) {
  const lines = text.split("\n").filter((line) => line.trim());
  return lines.map((line) => {
    const position = line.indexOf(separator);
    if (position < 1) throw new Error(`Expected NAME${separator}VALUE, but found "${line}"`);
    return [line.slice(0, position).trim(), line.slice(position + 1).trim()];
  });
}

function CreateTopic({ onClose }) {
  const [form, bind] = useForm({ name: "", partitions: "1", order: UNSET_ORDER, settings: "" });
  const name = form.name.trim();
  function change() {
    const pairs = parsePairs(form.settings, "=").map(([setting, value]) => [setting, parseSetting(setting, value)]);
    const settings = Object.fromEntries(pairs);
    if (form.order !== UNSET_ORDER && (settings[ORDER] ??= form.order) !== form.order) {
      throw new Error(`The order is ${form.order}, but the settings have ${ORDER}=${settings[ORDER]}. Remove that line`);
    }
    return { method: "POST", url: "v1/topics", body: { name, partitions: parseInteger(form.partitions, "the partitions"), settings } };
  }
  const show = () => (location.hash = link("topic", { topic: name }));
  return html`
    <${ChangeForm} title="Create a topic" verb="Create" change=${change} onChange=${show} onClose=${onClose}>
      <${Field} label="Name"><input required autofocus ...${bind("name")} /><//>
      <${IntegerField} label="Partitions" required ...${bind("partitions")} />
      <${Choice} label="Order" options=${Object.keys(ORDER_CHOICES)} ...${bind("order")} />
      <p class="muted">${ORDER_CHOICES[form.order]}</p>
      <${Field} label="Settings, one per line">
        <textarea rows="3" placeholder="corelog.retry.max.attempts=5" ...${bind("settings")}></textarea>
      <//>
      ${
        /^\s*retention\.ms\s*=/m.test(form.settings) &&
        html`<p class="muted">With retention.ms, retention waits for slow groups only if you add corelog.retention.wait=true.</p>`
      }
    <//>
  `;
}

/** Polls a map from topic id to the topic's sizes and rate. A topic with an unavailable partition is absent. */
function useUsage(tenant) {
  const previous = useRef(new Map());
  return usePoll(async (signal) => {
    const topics = await list("v1/usage/topics", "topics", signal, tenant);
    const loadedAt = performance.now();
    function entry(usage) {
      const before = previous.current.get(usage.id);
      if (!before) return [usage.id, { ...usage, loadedAt }];
      const added = Math.max(0, format.distance(before.published_offsets, usage.published_offsets));
      return [usage.id, { ...usage, loadedAt, rate: (1000 * added) / (loadedAt - before.loadedAt) }];
    }
    previous.current = new Map(topics.filter((usage) => usage.unavailable_partitions === 0).map(entry));
    return previous.current;
  }, []);
}

const nameCell = (topic, tenant) =>
  html`<${TopicLink} topic=${topic.name} tenant=${tenant} /> ${isMirrored(topic) && html`<${Badge} tone="accent">read-only mirror<//>`}`;

function settingsCell(topic) {
  const pairs = Object.entries(topic.settings).map(([name, value]) => `${name}=${formatSetting(name, value)}`);
  return html`<span title=${pairs.join("\n")}>${pairs.join(", ")}</span>`;
}

const GroupsCell = ({ topic, tenant, groups }) => html`
  <div class="links">
    ${groups.slice(0, LISTED_GROUPS_MAX).map(({ group }) => html`<${GroupLink} group=${group} tenant=${tenant} length=${24} />`)}
    ${
      groups.length > LISTED_GROUPS_MAX &&
      html`<a href=${link("topic", { topic: qualified(topic.name, tenant), tab: "consumers" })}>${groups.length - LISTED_GROUPS_MAX} more</a>`
    }
  </div>
`;

function topicColumns(topics, tenant, usage, readers) {
  const figure = (field) => (topic) => (usage.error ? null : usage.data?.get(topic.id)?.[field]);
  const pending = (poll) => html`<span class="muted">${poll.data || poll.error ? "unknown" : "…"}</span>`;
  const size = (bytes) => (bytes == null ? pending(usage) : format.bytes(bytes));
  const groupsOf = (topic) => readers.data?.byTopic.get(topic.name) ?? [];
  function groupsCell(topic) {
    if (groupsOf(topic).length > 0) return html`<${GroupsCell} topic=${topic} tenant=${tenant} groups=${groupsOf(topic)} />`;
    return readers.data?.omitted === 0 ? "–" : pending(readers);
  }
  return [
    ["Topic", (topic) => nameCell(topic, tenant), "", (topic) => topic.name],
    numberColumn("Partitions", (topic) => topic.partitions),
    numberColumn("Size", figure("log_bytes"), size),
    topics.some(figure("remote_bytes")) && numberColumn("Tiered", figure("remote_bytes"), size),
    numberColumn("Rate", figure("rate"), format.rate),
    ["Groups", groupsCell, "", (topic) => groupsOf(topic).length],
    textColumn("Durability", (topic) => topic.durability, "nowrap"),
    ["Settings", settingsCell, "preview narrow muted"],
  ];
}

export function Topics({ parameters, identity, may }) {
  const tenant = otherTenant(parameters, identity);
  const poll = usePoll((signal) => list("v1/topics", "topics", signal, tenant), [], 5_000);
  const usage = useUsage(tenant);
  const readers = useReaders(tenant);
  const [matches, filter] = useFilter("Filter topics");
  const [isCreating, setCreating] = useState(false);
  const table = (topics) => html`
    <${Table} columns=${topicColumns(topics, tenant, usage, readers)} rows=${topics.filter((topic) => matches(topic.name))}
      rowKey=${(topic) => topic.id}
      empty=${topics.length ? "No topic matches the filter." : "There are no topics that you can see."} />
  `;
  const creation = html`<button class="primary" onClick=${() => setCreating(true)}>Create topic</button>`;
  return html`
    <${Page} title="Topics" actions=${!tenant && may("tenant", "create_topics") && creation}>
      <${TenantSwitch} view="topics" tenant=${tenant ?? identity.tenant} may=${may} />
      <${Card} title="Tenant ${tenant ?? identity.tenant}" note=${omissionNote(readers.data)} actions=${filter}>
        <${Loaded} poll=${poll}>${table}<//>
      <//>
      ${isCreating && html`<${CreateTopic} onClose=${() => setCreating(false)} />`}
    <//>
  `;
}
