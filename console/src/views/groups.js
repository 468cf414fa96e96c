// The lists of groups: all of them with their lag, and share groups with their failures.

import { get, list, path } from "../api.js";
import { Badge, Card, Loaded, Name, Page, Table, html, useFilter, usePages } from "../components.js";
import * as format from "../format.js";
import { link, usePoll } from "../state.js";

/** Each group on a page takes one request. */
const PAGE_SIZE = 20;
/** A Kafka consumer commits every five seconds by default, so a younger lag has no meaningful trend. */
const COMMIT_INTERVAL_MS = 5_000;

export const FALLING_BEHIND = "falling behind";
export const EMPTY_NOTE = "A group is Empty if it has no members. HTTP clients can consume without joining.";

export const shareTotal = (group, field) =>
  format.total(group.partitions, (partition) => partition.share?.[field] ?? (partition.error ? null : 0));
export const topicsOf = (group) => [...new Set(group.partitions.map((partition) => partition.topic))];

export const describeGroup = (name, signal) => get(path`v1/groups/${name}`, { signal });

export function catchUp(group) {
  const { lag_records, lag_ms, net_records_per_s, catch_up_ms } = group;
  if (lag_records == null) return "unknown";
  if (lag_records === 0) return "caught up";
  if (lag_ms != null && lag_ms <= COMMIT_INTERVAL_MS) return "keeping up";
  if (catch_up_ms != null) return format.duration(catch_up_ms);
  if (net_records_per_s == null) return "measuring…";
  return net_records_per_s < 0 ? FALLING_BEHIND : "not catching up";
}

/** Describes each of `names` with `load`. Returns a function that makes a table cell from a description. */
export function useDetails(names, load) {
  const describe = (name, signal) =>
    load(name, signal).then(
      (data) => ({ data }),
      (error) => ({ error }),
    );
  const poll = usePoll(
    async (signal) => new Map(await Promise.all(names.map(async (name) => [name, await describe(name, signal)]))),
    names,
    3_000,
  );
  return (name, cell) => {
    const { data, error } = poll.data?.get(name) ?? {};
    return data ? cell(data) : html`<span class="muted" title=${error?.message}>${error ? "unknown" : "…"}</span>`;
  };
}

function GroupTable({ groups, tab, columns, empty }) {
  const [visible, pager] = usePages(groups, PAGE_SIZE);
  const names = visible.map(({ group }) => group);
  const detail = useDetails(names, describeGroup);
  const all = [
    ["Group", ({ group }) => html`<a href=${link("group", { group, tab })}><${Name} value=${group} /></a>`],
    ["Type", ({ type }) => html`<${Badge}>${type}<//>`],
    ["Topics", ({ group }) => detail(group, (details) => format.clip(topicsOf(details).join(", "), 60))],
    ...columns.map(([heading, cell, kind]) => [heading, ({ group }) => detail(group, cell), kind]),
  ];
  return html`<${Table} columns=${all} rows=${visible} empty=${empty} />${pager}`;
}

function GroupList({ title, heading, note, type, empty, ...table }) {
  const poll = usePoll((signal) => list("v1/groups", "groups", signal), [], 5_000);
  const [matches, filter] = useFilter("Filter groups");
  function content(all) {
    const groups = all.filter((group) => !type || group.type === type);
    return html`
      <${GroupTable} ...${table} groups=${groups.filter(({ group }) => matches(group))}
        empty=${groups.length ? "No group matches the filter." : empty} />
    `;
  }
  return html`
    <${Page} title=${title}>
      <${Card} title=${heading} note=${note} actions=${filter}><${Loaded} poll=${poll}>${content}<//><//>
    <//>
  `;
}

export function Groups({ identity }) {
  const columns = [
    ["State", (group) => group.state],
    ["Members", (group) => format.count(group.members.length), "number"],
    ["Lag", (group) => format.orUnknown(format.count)(group.lag_records), "number"],
    ["Oldest message", (group) => format.duration(group.lag_ms), "number"],
    ["Catch-up time", catchUp, "number"],
  ];
  return html`
    <${GroupList} title="Groups" heading="Tenant ${identity.tenant}" note=${EMPTY_NOTE} tab="lag" columns=${columns}
      empty="There are no groups that you can see. A group appears when a consumer joins or commits." />
  `;
}

export function DeadLetterGroups() {
  const total = (field) => (group) => format.orUnknown(format.count)(shareTotal(group, field));
  const paused = (group) =>
    shareTotal(group, "paused_keys") > 0
      ? html`<${Badge} tone="warning">${total("paused_keys")(group)}<//>`
      : total("paused_keys")(group);
  const columns = [
    ["Retrying", total("retrying"), "number"],
    ["Paused keys", paused, "number"],
    ["Dead-lettered", total("dead_lettered"), "number"],
    ["Redriven", total("redriven"), "number"],
  ];
  return html`
    <${GroupList} title="Dead letters" heading="Share groups" type="share" tab="dead-letters" columns=${columns}
      note="The dead letters of a consumer group are on the page of that group"
      empty="There are no share groups that you can see." />
  `;
}
