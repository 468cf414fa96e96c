// Tenants, and their usage compared with their quotas.

import { useState } from "../../vendor/hooks.js";
import { get, getSchemas, list, path } from "../api.js";
import {
  Card,
  DetailTable,
  Loaded,
  Meter,
  Name,
  Page,
  RowButton,
  Stats,
  Table,
  html,
  numberColumn,
  textColumn,
  useFilter,
} from "../components.js";
import * as format from "../format.js";
import { link, usePoll } from "../state.js";
import { ThroughputCharts } from "./overview.js";
import { ValueDialog } from "./settings.js";

/** The time for which a tenant can save its unused rates. It has no usage. */
const BURST = "burst_ms";

function formatter(quota) {
  if (quota === BURST) return format.duration;
  if (quota.endsWith("bytes_per_s")) return format.byteRate;
  if (quota.endsWith("bytes")) return format.bytes;
  if (quota.endsWith("percent")) return (value) => `${format.count(value)}%`;
  return quota.endsWith("per_s") ? format.rate : format.count;
}

/** The usage of each quota, with the limited ones first. `fraction` is null without a limit, and NaN if unknown. */
function quotaRows({ usage, quotas }, supported) {
  const names = Object.keys({ ...supported, ...usage, ...quotas });
  const rows = names.map((quota) => {
    const values = usage[quota] ?? {};
    const limit = quotas[quota];
    const isLimited = limit != null && quota !== BURST;
    const fraction = !isLimited ? null : Number(limit) === 0 ? 1 : Number(values.used) / Number(limit);
    return { quota, limit, fraction, ...values };
  });
  return rows.sort((a, b) => (a.limit == null) - (b.limit == null));
}

function quotaMeter({ quota, fraction }) {
  if (fraction == null) return html`<span class="muted">no limit</span>`;
  const tone = fraction >= 1 ? "bad" : fraction >= 0.8 ? "warning" : "";
  return html`<${Meter} label="Usage of ${quota}" fraction=${fraction} tone=${tone} />`;
}

const knownFraction = ({ fraction }) => (Number.isNaN(fraction) ? null : fraction);

function fullestQuota(tenant) {
  const rows = quotaRows(tenant).sort((a, b) => (b.fraction ?? -1) - (a.fraction ?? -1));
  return rows.find((row) => Number.isNaN(row.fraction)) ?? rows[0] ?? {};
}

function fullestCell(tenant) {
  const fullest = fullestQuota(tenant);
  return html`${quotaMeter(fullest)} ${fullest.fraction != null && html`<code class="muted">${fullest.quota}</code>`}`;
}

const describeTenant = (name, signal) => get(path`v1/tenants/${name}`, { signal });

function TenantTable({ tenants }) {
  const used = (heading, quota) =>
    numberColumn(heading, ({ usage }) => usage[quota]?.used, format.orUnknown(formatter(quota)));
  const nameOf = (tenant) => tenant.name;
  const anchor = ({ name }) => html`<a href=${link("tenant", { tenant: name })}><${Name} value=${name} /></a>`;
  const details = [
    used("Ingress", "ingress_bytes_per_s"),
    used("Egress", "egress_bytes_per_s"),
    used("Stored", "stored_bytes"),
    used("Partitions", "partitions"),
    ["Closest to its quota", fullestCell, "nowrap", (tenant) => knownFraction(fullestQuota(tenant))],
  ];
  return html`
    <${DetailTable} columns=${[["Tenant", anchor, "", nameOf]]} detailColumns=${details} rows=${tenants} rowKey=${nameOf}
      load=${describeTenant} empty="No tenant matches the filter." />
  `;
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
  textColumn("Quota", (row) => row.quota, "code"),
  ["Used", (row) => (row.quota === BURST ? "–" : format.orUnknown(formatter(row.quota))(row.used)), "number"],
  ["Limit", (row) => (row.limit == null ? "–" : formatter(row.quota)(row.limit)), "number"],
  ["Usage", (row) => (row.quota === BURST ? "–" : quotaMeter(row)), "", knownFraction],
  numberColumn("Time throttled", (row) => row.throttled_ms, format.duration),
  numberColumn("Rejections", (row) => row.rejections),
];

function QuotaDialog({ tenant, row: { quota, limit }, onChange, onClose }) {
  function change(value) {
    if (value !== null && !/^\d+$/.test(value)) throw new Error(`Expected a whole number without separators, but found "${value}"`);
    return { method: "PATCH", url: path`v1/tenants/${tenant.name}/quotas`, body: { [quota]: value === null ? null : BigInt(value) } };
  }
  return html`
    <${ValueDialog} setting=${{ name: quota, value: String(limit ?? "") }} removal=${limit != null && "Remove the limit"}
      change=${change} onChange=${onChange} onClose=${onClose} />
  `;
}

function Quotas({ tenant, mayChange, onChange }) {
  const supported = usePoll(getSchemas, [], null).data?.Quotas.properties;
  const [edited, edit] = useState(null);
  const action = (row) => html`<${RowButton} verb="Change" subject=${row.quota} onClick=${() => edit(row)} />`;
  return html`
    <${Card} title="Quotas" note=${mayChange ? "For all brokers together" : "Only an operator can change them"}>
      <${Table} columns=${[...QUOTA_COLUMNS, mayChange && ["Actions", action, "number"]]}
        rows=${quotaRows(tenant, supported)} rowKey=${(row) => row.quota} />
      ${edited && html`<${QuotaDialog} tenant=${tenant} row=${edited} onChange=${onChange} onClose=${() => edit(null)} />`}
    <//>
  `;
}

export function Tenant({ parameters, may }) {
  const name = parameters.tenant;
  const poll = usePoll((signal) => describeTenant(name, signal), [name]);
  const content = (tenant) => html`
    <${Stats} items=${[
      ["Weight", tenant.weight],
      ["Priority", tenant.priority],
      ["Broker pool", tenant.pool ?? "shared"],
    ]} />
    <${Card} title="Throughput"><${ThroughputCharts} id="Tenant ${name}" tenants=${[tenant]} poll=${poll} /><//>
    <${Quotas} tenant=${tenant} mayChange=${may("cluster", "alter_tenants")} onChange=${poll.reload} />
  `;
  return html`
    <${Page} title=${name} parent=${{ view: "tenants", label: "Tenants" }}><${Loaded} poll=${poll}>${content}<//><//>
  `;
}
