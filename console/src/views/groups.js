// The lists of groups: all of them with their lag, and share groups with their failures.

import { get, list, loadEach, path } from "../api.js";
import {
  Badge,
  Card,
  DESCRIBED_MAX,
  DetailTable,
  Loaded,
  Name,
  Page,
  html,
  numberColumn,
  textColumn,
  useFilter,
} from "../components.js";
import * as format from "../format.js";
import { link, otherTenant, usePoll } from "../state.js";
import { TenantSwitch } from "./users.js";

/** Finding the groups of a topic lists all groups of the tenant. */
const READERS_INTERVAL_MS = 60_000;
/** A Kafka consumer commits every five seconds by default, so a younger lag has no meaningful trend. */
const COMMIT_INTERVAL_MS = 5_000;

/** The labels of the stalls that a list marks. `draining` only follows from the lag of another partition. */
const STALLS = {
  paused: "paused",
  failed_message: "stopped by a failure",
  gap: "stopped at a gap",
  outage: "backing off",
  order_change: "changing its order",
  dead_letter_rate: "stalled",
  dead_letter_topic: "stalled",
  state_limit: "stalled",
  disk_space: "stalled",
  unreadable: "stalled",
};

/** What each order means for a share group. */
export const ORDERS = {
  none: "While a message is retried, later ones proceed. For independent jobs.",
  key: "While a message is retried, later ones of its key wait. For the events of an account or a device.",
  partition: "While a message is retried, its whole partition waits. For order across keys.",
  version: "Later messages proceed, and each has a version. For sinks that ignore a write with an older version.",
};

export const FALLING_BEHIND = "falling behind";
export const EMPTY_NOTE = "A group is Empty if it has no members. HTTP clients can consume without joining.";

export const shareTotal = (group, field) =>
  format.total(group.partitions, (partition) => partition.share?.[field] ?? (partition.error ? null : 0));
/** An estimate for one `topic`, or for all. */
export const waitingDeadLetters = (group, topic) =>
  format.total(group.dead_letters?.filter((it) => !topic || it.topic === topic) ?? [], (it) => it.waiting);
export const topicsOf = (group) => [...new Set(group.partitions.map((partition) => partition.topic))];

export const describeGroup = (name, signal, tenant) => get(path`v1/groups/${name}`, { query: { tenant }, signal });

export function catchUp(group) {
  const { lag_records, lag_ms, net_records_per_s, catch_up_ms } = group;
  if (lag_records == null) return "unknown";
  if (lag_records === 0) return "caught up";
  if (lag_ms != null && lag_ms <= COMMIT_INTERVAL_MS) return "keeping up";
  if (catch_up_ms != null) return format.duration(catch_up_ms);
  if (net_records_per_s == null) return "measuring…";
  return net_records_per_s < 0 ? FALLING_BEHIND : "not catching up";
}

export const isPaused = (group) => group.partitions.some(({ share }) => share?.stall === "paused");
export const lostMessages = (group) => format.sum(group.partitions, (partition) => partition.expired_records);

/** What keeps messages from a group, as `[tone, text]` with the worst first. */
function troubles(group) {
  const lost = lostMessages(group);
  const stalls = new Set(group.partitions.map(({ share }) => STALLS[share?.stall]).filter(Boolean));
  return [...(lost > 0 ? [["bad", `${format.plural(lost, "message")} lost`]] : []), ...[...stalls].map((text) => ["warning", text])];
}

const troubleBadges = (group) => troubles(group).map(([tone, text]) => html`<${Badge} tone=${tone}>${text}<//>`);

/** Ascending, this puts the groups with lost messages first, and then those that have stopped. */
const severity = (group) => ["bad", "warning", undefined].indexOf(troubles(group)[0]?.[0]);

/** The state of a group, with the troubles of `part(group)`. */
const stateColumn = (part = (group) => group) => [
  "State",
  (group) => html`<div class="actions"><span>${group.state}</span>${troubleBadges(part(group))}</div>`,
  "",
  (group) => `${severity(part(group))} ${group.state}`,
];

export const GroupLink = ({ group, tenant, tab = "lag", length }) =>
  html`<a href=${link("group", { group, tenant, tab })}><${Name} value=${group} length=${length} /></a>`;

/** Polls `{ byTopic, omitted }`: a map from each topic to its groups, and the number of groups that were not examined. */
export function useReaders(tenant) {
  async function load(signal) {
    const groups = await list("v1/groups", "groups", signal, tenant);
    // The list omits long lists of topics, and the assignments of members that have not committed.
    const unclear = groups.filter(({ topics, state }) => !topics || (topics.length === 0 && state !== "Empty"));
    const names = unclear.slice(0, DESCRIBED_MAX).map(({ group }) => group);
    const described = await loadEach(names, async (name) => topicsOf(await describeGroup(name, signal, tenant)), signal);
    const knownTopics = ({ group, topics }) => described.get(group)?.data ?? topics;
    const examined = groups.filter(knownTopics);
    const pairs = examined.flatMap((group) => knownTopics(group).map((topic) => ({ ...group, topic })));
    return { byTopic: Map.groupBy(pairs, ({ topic }) => topic), omitted: groups.length - examined.length };
  }
  return usePoll(load, [], READERS_INTERVAL_MS);
}

export const omissionNote = (readers) =>
  readers?.omitted > 0 && `The topics of ${format.plural(readers.omitted, "group")} are unknown`;

function GroupTable({ groups, tenant, tab, columns, empty }) {
  const nameOf = ({ group }) => group;
  const listed = [
    ["Group", ({ group }) => html`<${GroupLink} group=${group} tenant=${tenant} tab=${tab} />`, "", nameOf],
    ["Type", ({ type }) => html`<${Badge}>${type}<//>`, "", ({ type }) => type],
  ];
  return html`
    <${DetailTable} columns=${listed} detailColumns=${columns} rows=${groups} rowKey=${nameOf}
      load=${(name, signal) => describeGroup(name, signal, tenant)} empty=${empty} />
  `;
}

const TOPICS_COLUMN = textColumn("Topics", (group) => format.clip(topicsOf(group).join(", "), 60));
const MEMBERS_COLUMN = numberColumn("Members", (group) => group.members.length);

/** The groups that read one topic, with their lag on it. */
export function TopicGroups({ topic }) {
  const [name, tenant] = topic.name.split("/").reverse();
  const poll = useReaders(tenant);
  const partitions = (group) => group.partitions.filter((partition) => partition.topic === name);
  const total = (field) => (group) => format.total(partitions(group), (partition) => partition[field]);
  const columns = [
    stateColumn((group) => ({ partitions: partitions(group) })),
    MEMBERS_COLUMN,
    numberColumn("Lag", total("lag_records"), format.orUnknown(format.count)),
    numberColumn("Estimated size", total("lag_bytes"), format.bytes),
  ];
  const table = ({ byTopic }) => html`
    <${GroupTable} groups=${byTopic.get(name) ?? []} tenant=${tenant} columns=${columns}
      empty="No group is known to read this topic." />
  `;
  return html`
    <${Card} title="Consumers" note=${omissionNote(poll.data) || "The groups that you can see, with their lag on this topic"}>
      <${Loaded} poll=${poll}>${table}<//>
    <//>
  `;
}

function GroupList({ view, title, heading, note, type, empty, parameters, identity, may, ...table }) {
  const tenant = otherTenant(parameters, identity);
  const poll = usePoll((signal) => list("v1/groups", "groups", signal, tenant), [], 5_000);
  const [matches, filter] = useFilter("Filter groups");
  function content(all) {
    const groups = all.filter((group) => !type || group.type === type);
    return html`
      <${GroupTable} ...${table} tenant=${tenant} groups=${groups.filter(({ group }) => matches(group))}
        empty=${groups.length ? "No group matches the filter." : empty} />
    `;
  }
  return html`
    <${Page} title=${title}>
      <${TenantSwitch} view=${view} tenant=${tenant ?? identity.tenant} may=${may} />
      <${Card} title=${heading} note=${note} actions=${filter}><${Loaded} poll=${poll}>${content}<//><//>
    <//>
  `;
}

export function Groups(page) {
  const tenant = page.parameters.tenant ?? page.identity.tenant;
  const columns = [
    TOPICS_COLUMN,
    stateColumn(),
    MEMBERS_COLUMN,
    numberColumn("Lag", (group) => group.lag_records, format.orUnknown(format.count)),
    numberColumn("Oldest message", (group) => group.lag_ms, format.duration),
    ["Catch-up time", catchUp, "number", (group) => (catchUp(group) === FALLING_BEHIND ? Infinity : group.catch_up_ms)],
  ];
  return html`
    <${GroupList} ...${page} view="groups" title="Groups" heading="Tenant ${tenant}" note=${EMPTY_NOTE} tab="lag" columns=${columns}
      empty="There are no groups that you can see. A group appears when a consumer joins or commits." />
  `;
}

export function DeadLetterGroups(page) {
  const count = format.orUnknown(format.count);
  const total = (field) => (group) => shareTotal(group, field);
  const marked = (number) => (number > 0 ? html`<${Badge} tone="warning">${count(number)}<//>` : count(number));
  const columns = [
    TOPICS_COLUMN,
    stateColumn(),
    numberColumn("Retrying", total("retrying"), count),
    numberColumn("Paused keys", total("paused_keys"), marked),
    numberColumn("Waiting dead letters", (group) => waitingDeadLetters(group), marked),
  ];
  return html`
    <${GroupList} ...${page} view="dead-letters" title="Dead letters" heading="Share groups" type="share" tab="dead-letters"
      columns=${columns} note="The number of waiting dead letters is an estimate. Those of a consumer group are on the page of that group."
      empty="There are no share groups that you can see." />
  `;
}
