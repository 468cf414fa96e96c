// What needs attention, cluster health, throughput and latency.

import { useRef } from "../../vendor/hooks.js";
import { get, path } from "../api.js";
import { Chart } from "../chart.js";
import { Badge, Card, Empty, Loaded, Notice, Page, Stats, html } from "../components.js";
import * as format from "../format.js";
import { link, usePoll } from "../state.js";
import { Attention, useFindings } from "./attention.js";
import { RebalanceNotice } from "./cluster.js";
import { ClusterMap } from "./cluster_map.js";

/** Usage takes one request per tenant, so a cluster with more tenants shows only the user's own. */
const SUMMED_TENANTS_MAX = 20;
const STAGES = ["queue", "collection", "disk", "replication"];
const HEALTH_TONES = { healthy: "good", degraded: "warning", unavailable: "bad" };

/** Charts of the total rates of `tenants`, which are responses of `GET /v1/tenants/{tenant}`. */
export function ThroughputCharts({ id, tenants, poll }) {
  const total = (quota) => (poll.error ? null : format.total(tenants, (tenant) => tenant.usage[quota]?.used));
  const time = poll.failedAt ?? poll.loadedAt;
  const messages = [total("ingress_messages_per_s")];
  const bytes = [total("ingress_bytes_per_s"), total("egress_bytes_per_s")];
  return html`
    <div class="charts">
      <${Chart} id="messages/${id}" title="Messages" labels=${["in"]} time=${time} values=${messages}
        format=${format.orUnknown(format.rate)} />
      <${Chart} id="bytes/${id}" title="Bytes" labels=${["in", "out"]} time=${time} values=${bytes}
        format=${format.orUnknown(format.byteRate)} isBinary />
    </div>
  `;
}

function Throughput({ identity }) {
  const poll = usePoll(async (signal) => {
    const page = await get("v1/tenants", { query: { page_size: SUMMED_TENANTS_MAX }, signal });
    const isComplete = identity.role === "operator" && page.next_page_token === null;
    const names = isComplete ? page.tenants.map((tenant) => tenant.name) : [identity.tenant];
    const tenants = await Promise.all(names.map((name) => get(path`v1/tenants/${name}`, { signal })));
    return { tenants, scope: isComplete ? "All tenants" : `Tenant ${identity.tenant}` };
  }, []);
  return html`
    <${Card} title="Throughput" note=${poll.data && `${poll.data.scope}, on all brokers`}>
      <${Loaded} poll=${poll}>
        ${({ tenants, scope }) => html`<${ThroughputCharts} id=${scope} tenants=${tenants} poll=${poll} />`}
      <//>
    <//>
  `;
}

/** The samples that were added between two responses of `GET /v1/broker/latency`. There are none after a restart. */
function since(before, after) {
  const earlier = new Map(before.buckets);
  const buckets = after.buckets.map(([us, count]) => [us, Number(count) - Number(earlier.get(us) ?? 0)]);
  const sumUs = Number(after.sum_us) - Number(before.sum_us);
  const count = sumUs < 0 ? 0 : buckets.reduce((sum, [, added]) => sum + added, 0);
  return { buckets, sumUs, count };
}

const meanMs = ({ sumUs, count }) => (count > 0 ? sumUs / count / 1000 : null);

function quantileMs({ buckets, count }, fraction) {
  let seen = 0;
  for (const [us, added] of count > 0 ? buckets : []) {
    seen += added;
    if (seen >= fraction * count) return us / 1000;
  }
  return null;
}

function latencyCharts(before, after) {
  const publish = (stage) => since(before.publish[stage], after.publish[stage]);
  const quantiles = (title, samples) => ({
    title,
    labels: ["p50", "p99"],
    values: [0.5, 0.99].map((fraction) => quantileMs(samples, fraction)),
  });
  return [
    quantiles("Publish", publish("total")),
    ...(after.tenant === null ? [quantiles("Fetch", since(before.fetch, after.fetch))] : []),
    { title: "Publish stages, mean", labels: STAGES, values: STAGES.map((stage) => meanMs(publish(stage))) },
  ];
}

function Latency() {
  // By broker, because a load balancer may choose another one for each request.
  const previous = useRef(new Map());
  const poll = usePoll(async (signal) => {
    const after = await get("v1/broker/latency", { signal });
    const before = previous.current.get(after.broker_id) ?? after;
    previous.current.set(after.broker_id, after);
    const scope = after.tenant === null ? "All tenants" : `Tenant ${after.tenant}`;
    return { scope, broker: after.broker_id, charts: latencyCharts(before, after) };
  }, []);
  const chart = ({ title, labels, values }) => html`
    <${Chart} id="latency/${poll.data.scope}/${title}" title=${title} labels=${labels} format=${format.duration}
      time=${poll.failedAt ?? poll.loadedAt} values=${poll.error ? labels.map(() => null) : values} floor=${0.1} />
  `;
  return html`
    <${Card} title="Latency" note=${poll.data && `${poll.data.scope}, on broker ${poll.data.broker}`}>
      <${Loaded} poll=${poll}>${({ charts }) => html`<div class="charts">${charts.map(chart)}</div>`}<//>
    <//>
  `;
}

const SURVIVED_FAILURES = { nothing: "No broker", broker: "One broker", zone: "One zone" };

function Health({ cluster, health }) {
  const brokers = cluster.brokers.filter((broker) => broker.state !== "removed");
  const online = brokers.filter((broker) => !["down", "unreachable"].includes(broker.state));
  const stats = [
    ["Brokers online", `${online.length} of ${brokers.length}`, online.length < brokers.length && "bad"],
    ["Controller", cluster.controller_id === null ? "none" : `Broker ${cluster.controller_id}`],
    ["Partitions", format.count(cluster.partitions)],
    ["Under-replicated", format.count(cluster.under_replicated), cluster.under_replicated > 0 && "warning"],
    ["Without a leader", format.count(cluster.leaderless), cluster.leaderless > 0 && "bad"],
    ["Survives the loss of", SURVIVED_FAILURES[health.survives] ?? health.survives],
  ];
  return html`<${Stats} items=${stats} />`;
}

/** A cluster is not presented as healthy before it is known that its groups and tenants are, too. */
function Verdict({ status, findings }) {
  if (status !== "healthy") return status && html`<${Badge} tone=${HEALTH_TONES[status]}>Cluster ${status}<//>`;
  if (!findings.data) return null;
  const count = findings.data.filter((finding) => finding.severity !== "info").length;
  return count > 0
    ? html`<${Badge} tone="warning">${format.plural(count, "problem")}<//>`
    : html`<${Badge} tone="good">Cluster healthy<//>`;
}

function ClusterOverview({ findings, identity, may }) {
  const poll = usePoll(async (signal) => {
    const [cluster, health] = await Promise.all([
      get("v1/cluster", { signal }),
      get("v1/cluster/health", { signal, acceptedStatus: 503 }),
    ]);
    return { cluster, health };
  }, []);
  const status = poll.error ? "unknown" : poll.data?.health.status;
  return html`
    <${Page} title="Overview" actions=${html`<${Verdict} status=${status} findings=${findings} />`}>
      <${Attention} poll=${findings} identity=${identity} may=${may} />
      <${Loaded} poll=${poll}>${(data) => html`<${Health} ...${data} />`}<//>
      <${RebalanceNotice} />
      ${may("tenant", "describe") && html`<${Throughput} identity=${identity} />`}
      <${Latency} />
      ${poll.data && html`<${ClusterMap} cluster=${poll.data.cluster} />`}
    <//>
  `;
}

export function Overview({ identity, may }) {
  const findings = useFindings();
  if (may("cluster", "describe_cluster")) {
    return html`<${ClusterOverview} findings=${findings} identity=${identity} may=${may} />`;
  }
  return html`
    <${Page} title="Overview">
      <${Attention} poll=${findings} identity=${identity} may=${may} />
      <${Notice}>Only operators and monitors can see the health and the map of the cluster.<//>
      ${
        may("tenant", "describe")
          ? html`<${Throughput} identity=${identity} /><${Latency} />`
          : html`<${Empty}>Open your <a href=${link("topics")}>topics</a> or <a href=${link("groups")}>groups</a>.<//>`
      }
    <//>
  `;
}
