// One group: its lag and members, and the tabs for dead letters and resets.

import { path } from "../api.js";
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
  TopicLink,
  html,
  numberColumn,
  textColumn,
} from "../components.js";
import * as format from "../format.js";
import { usePermissions } from "../permissions.js";
import { link, otherTenant, usePoll } from "../state.js";
import { FindingList, useFindings, withCode } from "./attention.js";
import { DeadLetters } from "./dead_letters.js";
import { EMPTY_NOTE, FALLING_BEHIND, ORDERS, catchUp, describeGroup, isPaused, lostMessages, shareTotal } from "./groups.js";
import { RetryButton } from "./paused_keys.js";
import { Reset } from "./reset.js";

const SHARE_COLUMNS = [
  numberColumn("Ready", ({ share }) => share?.ready),
  numberColumn("Leased", ({ share }) => share?.leased),
  numberColumn("Retrying", ({ share }) => share?.retrying),
  numberColumn("Paused keys", ({ share }) => share?.paused_keys),
  ["Stall", ({ share }) => (share?.stall ? html`<${Badge} tone="warning">${share.stall}<//>` : "–")],
];

/** The part of the lag for which more workers would not help. */
function Blocked({ blocked }) {
  const columns = [
    numberColumn("Messages", (it) => it.records),
    ["Reason", (it) => format.sentence(it.cause)],
    ["Remedy", (it) => (it.remedy ? withCode(it.remedy) : "–")],
  ];
  return html`
    <${Card} title="Blocked messages" note="More workers do not help with these">
      <${Table} columns=${columns} rows=${blocked} rowKey=${(it) => it.reason} />
    <//>
  `;
}

const changeSettings = (group, settings) => ({ method: "PATCH", url: path`v1/groups/${group.group}/settings`, body: { settings } });

/** The kinds of finding that end when retention no longer waits for the group. */
const HOLDING_KINDS = ["held_data", "publishes_refused"];

const ReleaseButton = ({ group, onChange }) => html`
  <${ConfirmButton} dialog=${ChangeConfirmation} title="Release the held data?" verb="Release held data"
    change=${() => changeSettings(group, { "corelog.retention.wait": "false" })} onChange=${onChange}>
    <p>
      From now on, retention does not wait for <strong><${Name} value=${group.group} /></strong> in any topic. This sets the
      group's <code>corelog.retention.wait</code> to false.
    </p>
  <//>
`;

/** What the overview says about the group. */
function Findings({ group, tenant, identity, may }) {
  const poll = useFindings();
  const findings = poll.data?.filter((it) => it.group === group.group && it.tenant === (tenant ?? identity.tenant));
  if (!findings?.length && !poll.error) return null;
  const subject = ({ topic }) => html`On <${TopicLink} topic=${topic} tenant=${tenant} />`;
  const action = ({ kind }) =>
    HOLDING_KINDS.includes(kind) && may("group", "alter_configs") && html`<${ReleaseButton} group=${group} onChange=${poll.reload} />`;
  return html`
    <${Card} title="Needs attention">
      <${Loaded} poll=${poll}>${() => html`<${FindingList} findings=${findings} subject=${subject} action=${action} />`}<//>
    <//>
  `;
}

const ORDER_SOURCES = { group: "the group's setting", topic: "the topic's setting", default: "the default" };

function Orders({ orders, tenant }) {
  const columns = [
    ["Topic", (it) => html`<${TopicLink} topic=${it.topic} tenant=${tenant} />`, "", (it) => it.topic],
    ["Order", (it) => html`<${Badge} tone="accent">${it.order}<//>`],
    ["Comes from", (it) => ORDER_SOURCES[it.source] ?? it.source, "nowrap"],
    ["Meaning", (it) => ORDERS[it.order]],
  ];
  return html`<${Card} title="Order"><${Table} columns=${columns} rows=${orders} rowKey=${(it) => it.topic} /><//>`;
}

function Lag({ group, tenant, time, identity, may }) {
  const isShare = group.type === "share";
  const expired = lostMessages(group);
  const unknown = group.partitions.filter((partition) => partition.lag_records == null).length;
  const lag = group.lag_records;
  const stats = [
    ["Lag", format.orUnknown(format.count)(lag)],
    ["Estimated size", format.orUnknown(format.bytes)(group.lag_bytes)],
    ["Oldest message", format.duration(group.lag_ms)],
    ["Catch-up time", catchUp(group), catchUp(group) === FALLING_BEHIND && "warning"],
    isShare ? ["Paused keys", format.orUnknown(format.count)(shareTotal(group, "paused_keys"))] : ["State", group.state],
  ];
  const columns = [
    ["Topic", (it) => html`<${TopicLink} topic=${it.topic} tenant=${tenant} />`, "", (it) => it.topic],
    numberColumn("Partition", (it) => it.partition, String),
    numberColumn(isShare ? "Oldest unfinished" : "Committed", (it) => it.committed_offset, format.offset),
    numberColumn("High watermark", (it) => it.high_watermark, format.offset),
    numberColumn("Lag", (it) => it.lag_records),
    numberColumn("Oldest message", (it) => it.lag_ms, format.duration),
    ...(isShare ? SHARE_COLUMNS : []),
  ];
  const rows = group.partitions.toSorted((a, b) => Number(b.lag_records ?? 0) - Number(a.lag_records ?? 0));
  return html`
    ${
      expired > 0 &&
      html`<${Notice} tone="bad">Retention deleted ${format.plural(expired, "message")} before the group read them.<//>`
    }
    ${group.lost_offsets?.map(
      ({ topic, time_ms }) => html`<${Notice} tone="bad">
        The group had abandoned <${Name} value=${topic} />, and lost its offsets there at ${format.time(time_ms)} to a limit on groups or offsets.
      <//>`,
    )}
    ${unknown > 0 && html`<${Notice} tone="warning">The lag of ${format.plural(unknown, "partition")} is unknown.<//>`}
    <${Stats} items=${stats} />
    <${Findings} group=${group} tenant=${tenant} identity=${identity} may=${may} />
    ${group.blocked?.length > 0 && html`<${Blocked} blocked=${group.blocked} />`}
    <${Card} title="Lag over time" note=${!isShare && group.state === "Empty" && EMPTY_NOTE}>
      <${Chart} id="group/${tenant}/${group.group}" title="Messages" labels=${["lag"]} time=${time} values=${[lag]}
        format=${format.count} />
    <//>
    ${group.orders?.length > 0 && html`<${Orders} orders=${group.orders} tenant=${tenant} />`}
    <${Card} title="Partitions">
      <${Table} columns=${columns} rows=${rows} empty="The group has no assigned partitions and no offsets." />
    <//>
  `;
}

const HOLDING_COLUMNS = [
  numberColumn("Leased", ({ holding }) => holding?.messages ?? 0),
  textColumn("Oldest lease", ({ holding }) => holding && `${holding.topic}/${holding.partition} offset ${holding.offset}`),
  numberColumn("Held for", ({ holding }) => holding?.age_ms, format.duration),
];

function Members({ group }) {
  const isShare = group.type === "share";
  const assignment = (member) =>
    member.assignment?.map(({ topic, partitions }) => `${topic}: ${partitions.join(", ")}`);
  const columns = [
    textColumn("Member", (member) => member.member_id, "code"),
    textColumn("Client", (member) => member.client_id),
    textColumn("Host", (member) => member.client_host),
    ...(isShare
      ? HOLDING_COLUMNS
      : [
          textColumn("Instance", (member) => member.instance_id),
          ["Assignment", (member) => html`<${Name} value=${assignment(member)?.join("; ") || "–"} length=${300} />`],
        ]),
  ];
  const unlisted = isShare ? "HTTP workers without a worker_id" : "HTTP clients that fetch without joining";
  return html`
    <${Card} title="Members" note="${group.state}, generation ${group.generation}">
      <${Table} columns=${columns} rows=${group.members}
        empty="The group has no members. ${unlisted} are not listed." />
    <//>
  `;
}

function PauseButton({ group, onChange }) {
  const resumes = isPaused(group);
  const settings = { "corelog.paused": resumes ? null : "true" };
  const verb = resumes ? "Resume" : "Pause";
  return html`
    <${ConfirmButton} dialog=${ChangeConfirmation} title="${verb} this group?" verb="${verb} group" isDangerous=${!resumes}
      change=${() => changeSettings(group, settings)} onChange=${onChange}>
      <p>While the group is paused, its workers receive no messages, and can still settle those that they hold.</p>
    <//>
  `;
}

const TABS = [
  ["lag", "Lag", Lag],
  ["members", "Members", Members],
  ["dead-letters", "Dead letters", DeadLetters],
  ["reset", "Reset offsets", Reset, ["group", "read"]],
];

/** The group of another tenant can only be described. */
const OTHER_TENANT_TABS = TABS.slice(0, 2);

export function Group({ parameters, identity }) {
  const name = parameters.group;
  const tenant = otherTenant(parameters, identity);
  const poll = usePoll((signal) => describeGroup(name, signal, tenant), [name]);
  const permissions = usePermissions({ group: name });
  // A change would reach the group of that name in the user's own tenant.
  const may = tenant ? () => false : permissions.data;
  const deletion = html`
    <${ConfirmButton} dialog=${ChangeConfirmation} title="Delete this group?" verb="Delete group"
      change=${() => ({ method: "DELETE", url: path`v1/groups/${name}` })} onChange=${() => (location.hash = link("groups"))}>
      <p>This deletes the offsets, delivery state and settings of <strong><${Name} value=${name} /></strong>.</p>
    <//>
  `;
  const pausing =
    poll.data?.type === "share" &&
    may?.("group", "alter_configs") &&
    html`<${PauseButton} group=${poll.data} onChange=${poll.reload} />`;
  const retrying =
    poll.data?.type === "share" &&
    may?.("group", "read") &&
    html`<${RetryButton} group=${poll.data} onRetry=${poll.reload} />`;
  const paused = poll.data && isPaused(poll.data) && html`<${Badge} tone="warning">paused<//>`;
  const actions = html`<${Badge}>${poll.data?.type} group<//>${paused}${retrying}${pausing}${may?.("group", "delete") && deletion}`;
  const href = (tab) => link("group", { group: name, tenant, topic: parameters.topic, tab });
  const content = (Content) => html`
    <${Loaded} poll=${poll}>
      ${(group) => html`<${Content} group=${group} tenant=${tenant} onChange=${poll.reload} time=${poll.loadedAt}
        parameters=${parameters} identity=${identity} may=${may} />`}
    <//>
  `;
  return html`
    <${Page} title=${name} parent=${{ view: "groups", label: "Groups", tenant }} actions=${poll.data && actions}>
      ${tenant && html`<${Notice}>Only users of the tenant <${Name} value=${tenant} /> can see this group's keys and dead letters, or change it.<//>`}
      ${
        may
          ? html`<${PermittedTabs} tabs=${tenant ? OTHER_TENANT_TABS : TABS} current=${parameters.tab} href=${href} may=${may}>${content}<//>`
          : html`<${Loaded} poll=${permissions} />`
      }
    <//>
  `;
}
