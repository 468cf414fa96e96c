// Cluster health, throughput and latency.

import { useRef } from "../../vendor/hooks.js";
import { get, path } from "../api.js";
import { Chart } from "../chart.js";
import { Badge, Card, Loaded, Notice, Page, Stats, html } from "../components.js";
import * as format from "../format.js";
import { usePoll } from "../state.js";
import { ClusterMap } from "./cluster_map.js";

/** Usage takes one request per tenant, so a cluster with more tenants shows only the user's own. */
const SUMMED_TENANTS_MAX = 20;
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

/** The cumulative count of a histogram by upper bound in milliseconds, summed over the cores. */
function histogram(metrics, name) {
  const buckets = new Map();
  for (const [, bound, count] of metrics.matchAll(new RegExp(`^${name}_bucket{.*?le="(.+?)".*} (\\d+)$`, "gm"))) {
    const ms = bound === "+Inf" ? Infinity : bound * 1000;
    buckets.set(ms, (buckets.get(ms) ?? 0) + Number(count));
  }
  return buckets;
}

/** Interpolates a quantile of the requests between two scrapes. Returns null if there were none. */
function quantile(before, after, fraction) {
  const added = (bound) => after.get(bound) - before?.get(bound);
  const rank = fraction * added(Infinity);
  if (!(rank > 0)) return null;
  let [lower, below] = [0, 0];
  for (const bound of after.keys()) {
    if (bound === Infinity) break;
    if (added(bound) >= rank) return lower + ((bound - lower) * (rank - below)) / (added(bound) - below);
    [lower, below] = [bound, added(bound)];
  }
  return lower;
}

function Latency({ broker }) {
  const previous = useRef({});
  const load = async (signal) => {
    const metrics = await get("metrics", { format: "text", signal });
    return ["Publish", "Fetch"].map((title) => {
      const before = previous.current[title];
      const after = histogram(metrics, `corelog_${title.toLowerCase()}_duration_seconds`);
      previous.current[title] = after;
      return { title, values: [0.5, 0.99].map((fraction) => quantile(before, after, fraction)) };
    });
  };
  // A scrape also computes the lag of all groups, so only the first ones are frequent. A line takes three.
  const poll = usePoll(load, [], (calls) => (calls < 5 ? 1_000 : 5_000));
  const chart = ({ title, values }) => html`
    <${Chart} id="latency/${title}" title=${title} labels=${["p50", "p99"]} time=${poll.failedAt ?? poll.loadedAt}
      values=${poll.error ? [null, null] : values} format=${format.duration} floor=${0.1} />
  `;
  return html`
    <${Card} title="Latency" note=${broker != null && `Partitions that broker ${broker} leads`}>
      <${Loaded} poll=${poll}>${(charts) => html`<div class="charts">${charts.map(chart)}</div>`}<//>
    <//>
  `;
}

function Health({ cluster, health }) {
  const brokers = cluster.brokers.filter((broker) => broker.state !== "removed");
  const online = brokers.filter((broker) => !["down", "unreachable"].includes(broker.state));
  const tone = HEALTH_TONES[health.status];
  const stats = [
    ["Brokers online", `${online.length} of ${brokers.length}`, online.length < brokers.length && "bad"],
    ["Controller", cluster.controller_id === null ? "none" : `Broker ${cluster.controller_id}`],
    ["Partitions", format.count(cluster.partitions)],
    ["Under-replicated", format.count(cluster.under_replicated), cluster.under_replicated > 0 && "warning"],
    ["Without a leader", format.count(cluster.leaderless), cluster.leaderless > 0 && "bad"],
  ];
  return html`
    ${
      health.problems.length > 0 &&
      html`<${Notice} tone=${tone}><ul>${health.problems.map((problem) => html`<li>${problem}</li>`)}</ul><//>`
    }
    <${Stats} items=${stats} />
  `;
}

function ClusterOverview({ identity }) {
  const poll = usePoll(async (signal) => {
    const [cluster, health] = await Promise.all([
      get("v1/cluster", { signal }),
      get("v1/cluster/health", { signal, acceptedStatus: 503 }),
    ]);
    return { cluster, health };
  }, []);
  const status = poll.error ? "unknown" : poll.data?.health.status;
  return html`
    <${Page} title="Overview" actions=${status && html`<${Badge} tone=${HEALTH_TONES[status]}>Cluster ${status}<//>`}>
      <${Loaded} poll=${poll}>${(data) => html`<${Health} ...${data} />`}<//>
      <div class="columns">
        <${Throughput} identity=${identity} />
        <${Latency} broker=${poll.data?.health.broker_id} />
      </div>
      ${poll.data && html`<${ClusterMap} cluster=${poll.data.cluster} />`}
    <//>
  `;
}

export function Overview({ identity }) {
  if (identity.role === "operator") return html`<${ClusterOverview} identity=${identity} />`;
  return html`
    <${Page} title="Overview">
      <${Notice}>Only operators can see the health, the map and the latency of the cluster.<//>
      <${Throughput} identity=${identity} />
    <//>
  `;
}
