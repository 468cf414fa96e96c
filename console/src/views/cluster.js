// The drives of all brokers, the progress of a rebalance, and the tab for the cluster's settings.

import { get } from "../api.js";
import { ChangeConfirmation } from "../changes.js";
import {
  Badge,
  Card,
  ConfirmButton,
  Empty,
  ErrorNotice,
  Loaded,
  Meter,
  Notice,
  Page,
  Stats,
  Table,
  Tabs,
  html,
  numberColumn,
  textColumn,
  useFilter,
} from "../components.js";
import * as format from "../format.js";
import { link, useAction, usePoll } from "../state.js";
import { ClusterSettings } from "./settings.js";

const DRIVE_TONES = { online: "good", stalled: "warning", failed: "bad" };
const SPACE_TONES = { low: "warning", full: "bad" };
const REBALANCE_TONES = { running: "accent", cancelled: "warning" };

const usedFraction = ({ space }) => (space ? 1 - Number(space.free_bytes) / Number(space.capacity_bytes) : null);
const needsAttention = ({ state, space }) => state !== "online" || space?.level !== "normal";

const driveState = ({ state, draining, space, replicas, incoming_replicas, incoming_bytes }) => html`
  <div class="actions">
    <${Badge} tone=${DRIVE_TONES[state]}>${state}<//>
    ${SPACE_TONES[space?.level] && html`<${Badge} tone=${SPACE_TONES[space.level]}>${space.level === "low" ? "low space" : "full"}<//>`}
    ${draining && html`<${Badge} tone="warning">${replicas > 0 ? "draining" : "drained"}<//>`}
    ${
      incoming_replicas > 0 &&
      html`<${Badge} tone="accent">${format.count(incoming_replicas)} incoming, ${format.bytes(incoming_bytes)} copied<//>`
    }
  </div>
`;

const driveUsage = (drive) =>
  html`<${Meter} label="Used space" fraction=${usedFraction(drive)} tone=${SPACE_TONES[drive.space?.level]} />`;

const DRIVE_COLUMNS = [
  textColumn("Broker", (drive) => drive.broker),
  textColumn("Path", (drive) => drive.path, "code"),
  ["State", driveState, "", (drive) => drive.state],
  ["Used", driveUsage, "", usedFraction],
  numberColumn("Free", ({ space }) => space?.free_bytes, format.bytes),
  numberColumn("Full in", ({ space }) => space?.full_in_ms, format.duration),
  numberColumn("Writes", ({ space }) => space?.write_bytes_per_s, format.byteRate),
  numberColumn("Replicas", (drive) => drive.replicas),
  numberColumn("Logs", (drive) => drive.log_bytes, format.bytes),
];

function Drives() {
  const poll = usePoll((signal) => get("v1/cluster/drives", { signal }), [], 5_000);
  const [matches, filter] = useFilter("Filter paths");
  const content = ({ drives, missing_brokers }) => html`
    ${
      missing_brokers.length > 0 &&
      html`<${Notice} tone="warning">These brokers did not report their drives: ${missing_brokers.join(", ")}.<//>`
    }
    <${Table} columns=${DRIVE_COLUMNS} empty="No drive matches the filter."
      rows=${drives.filter((drive) => matches(drive.path)).sort((a, b) => needsAttention(b) - needsAttention(a))} />
  `;
  return html`
    <${Card} title="Drives" note="Those that need attention come first" actions=${filter}>
      <${Loaded} poll=${poll}>${content}<//>
    <//>
  `;
}

const useRebalance = () => usePoll((signal) => get("v1/cluster/rebalance", { signal }), [], 3_000);
const movedReplicas = ({ done, total }) => `${format.count(done.replicas)} of ${format.count(total.replicas)}`;

/** Appears while a rebalance runs. */
export function RebalanceNotice() {
  const { data, error } = useRebalance();
  if (error || data?.state !== "running") return null;
  return html`
    <${Notice}>
      A <a href=${link("cluster", { tab: "rebalance" })}>rebalance</a> is running: ${movedReplicas(data)} replicas moved.
    <//>
  `;
}

function Progress({ rebalance }) {
  const { state, done, total, copying, remaining_ms, waits_for_broker } = rebalance;
  if (state === "cancelled") return html`<${Empty}>Automatic rebalancing is suspended until an operator starts a rebalance.<//>`;
  if (state !== "running") {
    const last = done.replicas > 0 && ` The last one moved ${format.plural(done.replicas, "replica")}.`;
    return html`<${Empty}>No rebalance is running.${last}<//>`;
  }
  const measure = total.bytes > 0 ? "bytes" : "replicas";
  const stats = [
    ["Replicas moved", movedReplicas(rebalance)],
    ["Data moved", format.bytes(done.bytes)],
    ["Data in all", format.bytes(total.bytes)],
    ["Copying now", format.count(copying)],
    ["Time left", format.orUnknown(format.duration)(remaining_ms)],
  ];
  return html`
    ${waits_for_broker !== null && html`<${Notice} tone="warning">The rebalance may be waiting for broker ${waits_for_broker}.<//>`}
    <${Meter} label="Progress" fraction=${Number(done[measure]) / Math.max(1, Number(total[measure]))} isWide />
    <${Stats} items=${stats} />
  `;
}

const PLAN_COLUMNS = [
  textColumn("Broker", (broker) => broker.id),
  textColumn("Zone", (broker) => broker.zone),
  numberColumn("Replicas now", ({ before }) => before.replicas),
  numberColumn("Replicas after", ({ after }) => after.replicas),
  numberColumn("Size now", ({ before }) => before.bytes, format.bytes),
  numberColumn("Size after", ({ after }) => after.bytes, format.bytes),
];

const planSummary = ({ total, copy_ms }) =>
  total.replicas === 0
    ? "No replica needs to move."
    : `Moving ${format.plural(total.replicas, "replica")} with ${format.bytes(total.bytes)} takes at least ${format.duration(copy_ms)}.`;

function Rebalance({ may }) {
  const poll = useRebalance();
  const plan = useAction(() => get("v1/cluster/rebalance/plan"));
  const state = poll.data?.state;
  const mayChange = may("cluster", "alter_cluster");
  const request = (change) => () => ({ method: "POST", url: "v1/cluster/changes", body: { change } });
  function onChange() {
    plan.reset();
    poll.reload();
  }
  const cancellation = html`
    <${ConfirmButton} dialog=${ChangeConfirmation} title="Cancel the rebalance?" verb="Cancel rebalance"
      change=${request("cancel_rebalance")} onChange=${onChange}>
      <p>This discards the unfinished moves, and suspends automatic rebalancing until you start a rebalance.</p>
    <//>
  `;
  const preview = html`<button disabled=${plan.isRunning} onClick=${plan.run}>Preview a rebalance</button>`;
  const actions = html`
    <${Badge} tone=${REBALANCE_TONES[state]}>${state}<//>
    ${state === "running" ? mayChange && cancellation : preview}
  `;
  const start = () => html`
    <${ConfirmButton} dialog=${ChangeConfirmation} title="Start a rebalance?" verb="Start rebalance" isDangerous=${false}
      change=${request("rebalance")} onChange=${onChange}>
      <p>${planSummary(plan.result)}</p>
    <//>
  `;
  return html`
    <${Card} title="Rebalance" note="Moves replicas until the brokers of each zone are even" actions=${state && actions}>
      <${Loaded} poll=${poll}>${(rebalance) => html`<${Progress} rebalance=${rebalance} />`}<//>
      <${ErrorNotice} error=${plan.error} />
    <//>
    ${
      plan.result &&
      html`<${Card} title="Preview" note=${planSummary(plan.result)} actions=${mayChange && start()}>
        <${Table} columns=${PLAN_COLUMNS} rows=${plan.result.brokers} empty="No broker takes part." />
      <//>`
    }
  `;
}

const TABS = [
  ["drives", "Drives", Drives],
  ["rebalance", "Rebalance", Rebalance],
  ["settings", "Settings", ClusterSettings],
];

export function Cluster({ parameters, may }) {
  const [tab, , Content] = TABS.find(([id]) => id === parameters.tab) ?? TABS[0];
  return html`
    <${Page} title="Cluster">
      <${Tabs} tabs=${TABS} current=${tab} href=${(tab) => link("cluster", { tab })} />
      <${Content} may=${may} />
    <//>
  `;
}
