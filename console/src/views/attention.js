// What needs attention, as the broker lists it.

import { get } from "../api.js";
import { Badge, Card, Loaded, Name, TopicLink, html, usePages } from "../components.js";
import * as format from "../format.js";
import { link, otherTenant, usePoll } from "../state.js";

const INTERVAL_MS = 5_000;
const PAGE_SIZE = 10;
const TONES = { critical: "bad", warning: "warning" };

export const useFindings = () => usePoll(async (signal) => (await get("v1/attention", { signal })).findings, [], INTERVAL_MS);

/** A command in backticks. It may contain further backticks within the quotes of a name. */
const CODE = /`((?:'[^']*'|\\.|[^`'\\])*)`/;

/** Renders the commands in a remedy as code, exactly as the broker has quoted them. */
export const withCode = (text) =>
  text.split(CODE).map((part, index) => (index % 2 ? html`<code class="command">${part}</code>` : format.visible(part)));

/** Names the subject of a finding, with a link to the page that shows the cause. */
function Subject({ finding, identity, may }) {
  const { kind, group, topic } = finding;
  const tenant = otherTenant(finding, identity);
  if (group !== null) {
    const tab = ["paused_keys", "dead_letters"].includes(kind) ? "dead-letters" : "lag";
    return html`
      <a href=${link("group", { group, tenant, topic, tab })}>Group <${Name} value=${group} /></a>
      ${" on "}<${TopicLink} topic=${topic} tenant=${tenant} />${tenant && ` in tenant ${tenant}`}
    `;
  }
  if (topic !== null) return html`Topic <${TopicLink} topic=${topic} tenant=${tenant} />${tenant && ` in tenant ${tenant}`}`;
  if (finding.tenant !== null) {
    const label = `Tenant ${finding.tenant}`;
    return may("tenant", "describe") ? html`<a href=${link("tenant", { tenant: finding.tenant })}>${label}</a>` : label;
  }
  return ["health", "alert"].includes(kind) ? html`<a href=${link("cluster")}>The cluster</a>` : html`<a href=${link("groups")}>Other groups</a>`;
}

/** `subject(finding)` names what a finding is about, and `action(finding)` may offer a remedy. */
export function FindingList({ findings, subject, action }) {
  const [visible, pager] = usePages(findings, PAGE_SIZE, "findings");
  if (findings.length === 0) return html`<p class="muted">Nothing needs attention.</p>`;
  const item = (finding) => html`
    <li>
      <${Badge} tone=${TONES[finding.severity]}>${finding.severity}<//>
      <div>
        <p><strong>${subject(finding)}</strong>: ${format.clip(finding.problem, 2000)}</p>
        <p class="muted">Next: ${withCode(finding.remedy)}</p>
        ${action?.(finding)}
      </div>
    </li>
  `;
  return html`<ul class="findings">${visible.map(item)}</ul>${pager}`;
}

export const Attention = ({ poll, ...session }) => html`
  <${Card} title="Needs attention">
    <${Loaded} poll=${poll}>
      ${(findings) => html`<${FindingList} findings=${findings} subject=${(it) => html`<${Subject} finding=${it} ...${session} />`} />`}
    <//>
  <//>
`;
