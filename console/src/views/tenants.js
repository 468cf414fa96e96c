// Tenants, and their usage compared with their quotas.

import { get, list, path } from "../api.js";
import { Card, Loaded, Name, Page, Stats, Table, html, useFilter, usePages } from "../components.js";
import * as format from "../format.js";
import { link, usePoll } from "../state.js";
import { useDetails } from "./groups.js";
import { ThroughputCharts } from "./overview.js";

/** Each tenant on a page takes one request. */
const PAGE_SIZE = 20;

function formatter(quota) {
  if (quota.endsWith("bytes_per_s")) return format.byteRate;
  if (quota.endsWith("bytes")) return format.bytes;
  if (quota.endsWith("percent")) return (value) => `${format.count(value)}%`;
  return quota.endsWith("per_s") ? format.rate : format.count;
}

/** The usage of each quota, with the limited ones first. `fraction` is null without a limit, and NaN if unknown. */
function quotaRows({ usage, quotas }) {
  const names = Object.keys({ ...usage, ...quotas }).filter((quota) => quota !== "burst_ms");
  const rows = names.map((quota) => {
    const values = usage[quota] ?? {};
    const limit = quotas[quota];
    const fraction = limit == null ? null : Number(limit) === 0 ? 1 : Number(values.used) / Number(limit);
    return { quota, limit, fraction, ...values };
  });
  return rows.sort((a, b) => (a.limit == null) - (b.limit == null));
}

function Meter({ quota, fraction }) {
  if (fraction == null) return html`<span class="muted">no limit</span>`;
  if (Number.isNaN(fraction)) return html`<span class="muted">unknown</span>`;
  const tone = fraction >= 1 ? "bad" : fraction >= 0.8 ? "warning" : "";
  return html`
    <span class="meter ${tone}">
      <progress aria-label="Usage of ${quota}" value=${Math.min(fraction, 1)}></progress>${Math.round(100 * fraction)}%
    </span>
  `;
}

function fullestQuota(tenant) {
  const rows = quotaRows(tenant).sort((a, b) => (b.fraction ?? -1) - (a.fraction ?? -1));
  const fullest = rows.find((row) => Number.isNaN(row.fraction)) ?? rows[0];
  return html`<${Meter} ...${fullest} /> ${fullest.fraction !== null && html`<code class="muted">${fullest.quota}</code>`}`;
}

function TenantTable({ tenants }) {
  const [visible, pager] = usePages(tenants, PAGE_SIZE);
  const names = visible.map(({ name }) => name);
  const detail = useDetails(names, async (name, signal) => get(path`v1/tenants/${name}`, { signal }));
  const used =
    (quota) =>
    ({ name }) =>
      detail(name, ({ usage }) => format.orUnknown(formatter(quota))(usage[quota]?.used));
  const columns = [
    ["Tenant", ({ name }) => html`<a href=${link("tenant", { tenant: name })}><${Name} value=${name} /></a>`],
    ["Ingress", used("ingress_bytes_per_s"), "number"],
    ["Egress", used("egress_bytes_per_s"), "number"],
    ["Stored", used("stored_bytes"), "number"],
    ["Partitions", used("partitions"), "number"],
    ["Closest to its quota", ({ name }) => detail(name, fullestQuota), "nowrap"],
  ];
  return html`<${Table} columns=${columns} rows=${visible} empty="No tenant matches the filter." />${pager}`;
}

export function Tenants() {
  const poll = usePoll((signal) => list("v1/tenants", "tenants", signal), [], 10_000);
  const [matches, filter] = useFilter("Filter tenants");
  return html`
    <${Page} title="Tenants">
      <${Card} title="Usage" note="On all brokers" actions=${filter}>
        <${Loaded} poll=${poll}>
          ${(tenants) => html`<${TenantTable} tenants=${tenants.filter(({ name }) => matches(name))} />`}
        <//>
      <//>
    <//>
  `;
}

const QUOTA_COLUMNS = [
  ["Quota", (row) => row.quota, "code"],
  ["Used", (row) => format.orUnknown(formatter(row.quota))(row.used), "number"],
  ["Limit", (row) => (row.limit == null ? "–" : formatter(row.quota)(row.limit)), "number"],
  ["Usage", (row) => html`<${Meter} ...${row} />`],
  ["Time throttled", (row) => format.duration(row.throttled_ms), "number"],
  ["Rejections", (row) => format.count(row.rejections), "number"],
];

export function Tenant({ parameters }) {
  const name = parameters.tenant;
  const poll = usePoll((signal) => get(path`v1/tenants/${name}`, { signal }), [name]);
  const content = (tenant) => html`
    <${Stats} items=${[
      ["Weight", tenant.weight],
      ["Priority", tenant.priority],
      ["Broker pool", tenant.pool ?? "shared"],
    ]} />
    <${Card} title="Throughput"><${ThroughputCharts} id="Tenant ${name}" tenants=${[tenant]} poll=${poll} /><//>
    <${Card} title="Quotas" note="An operator changes them with corelog quota set">
      <${Table} columns=${QUOTA_COLUMNS} rows=${quotaRows(tenant)} />
    <//>
  `;
  return html`
    <${Page} title=${name} parent=${{ view: "tenants", label: "Tenants" }}><${Loaded} poll=${poll}>${content}<//><//>
  `;
}
