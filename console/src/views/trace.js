// What happened to the messages of a key, as one timeline for each message and group.

import { useState } from "../../vendor/hooks.js";
import { path, post } from "../api.js";
import { Badge, Card, Confirmation, Empty, Name, Warnings, html, usePages } from "../components.js";
import * as format from "../format.js";
import { usePermissions } from "../permissions.js";
import { link } from "../state.js";
import { FilterForm, useMessageFilter } from "./filter.js";
import { Key, MessageName, transactionBadge } from "./message.js";
import { useScan } from "./search.js";

const FIELDS = ["key", "id", "group", "from", "to"];
const PAGE_SIZE = 10;
const EVENTS = {
  delivered: ["accent", "Delivered"],
  failed: ["warning", "Failed"],
  dead_lettered: ["bad", "Dead-lettered"],
  redriven: ["accent", "Redriven"],
};
const STATE_TONES = {
  delayed: "accent",
  leased: "accent",
  redriven: "accent",
  retrying: "warning",
  blocked: "warning",
  dead_lettered: "bad",
  expired: "bad",
  done: "good",
};
const DEADLINES = { delayed: "Due for delivery", leased: "The lease ends", retrying: "Next attempt" };

const timeOf = (ms) => (ms == null ? "time unknown" : format.time(ms));
const messageLink = (topic, { partition, offset }) => link("topic", { topic, tab: "messages", partition, offset });

const Step = ({ time, tone = "", children }) => html`<li class=${tone}><time>${time}</time><div>${children}</div></li>`;

function Event({ kind, at_ms, attempt, error_class, error }) {
  const [tone, label] = EVENTS[kind] ?? ["", kind];
  return html`
    <${Step} time=${timeOf(at_ms)} tone=${tone}>
      ${label}${attempt != null && `, attempt ${attempt}`} ${error_class && html`<${Badge}>${error_class}<//>`}
      ${error && html`<p><code><${Name} value=${error} length=${1024} /></code></p>`}
    <//>
  `;
}

/** The broker quotes the command and escapes its control characters. A further escape would change the names in it. */
const Remedy = ({ description, command }) => html`
  <p class="muted small"><${Name} value=${description} length=${1000} /></p>
  <pre class="command" tabindex="0">${command}</pre>
`;

/** Cancels a delayed message for one group. */
function Cancellation({ topic, message, group }) {
  const [step, setStep] = useState("offered");
  const mayCancel = usePermissions({ group }).data?.("group", "read");
  const body = { topic, partition: message.partition, offset: message.offset };
  const cancel = () => post(path`v1/groups/${group}/keys:skip`, body).then(() => setStep("canceled"));
  const close = () => setStep((step) => (step === "confirming" ? "offered" : step));
  if (step === "canceled") return html` <${Badge}>canceled<//>`;
  return html`
    ${mayCancel && html` <button onClick=${() => setStep("confirming")}>Cancel message…</button>`}
    ${
      step === "confirming" &&
      html`<${Confirmation} title="Cancel the delayed message?" verb="Cancel message" perform=${cancel} onClose=${close}>
        <p>
          The group <${Name} value=${group} /> never receives the <${MessageName} message=${{ ...message, topic }} />. Other groups are
          not affected.
        </p>
      <//>`
    }
  `;
}

function Timeline({ topic, message, delivery }) {
  const { group, share, state, detail, until_ms, blocked_by, events, remedies } = delivery;
  const tab = ["blocked", "dead_lettered", "retrying"].includes(state) ? "dead-letters" : "lag";
  return html`
    <div class="delivery" role="group" aria-label="Group ${format.clip(group, 120)}">
      <div>
        <h3><a href=${link("group", { group, tab, topic })}><${Name} value=${group} /></a></h3>
        <p class="muted small">${share ? "share" : "consumer"} group</p>
      </div>
      <ol class="timeline">
        <${Step} time=${timeOf(message.timestamp_ms)}>Published ${transactionBadge(message)}<//>
        ${events.map((event) => html`<${Event} ...${event} />`)}
        <${Step} time="now" tone=${STATE_TONES[state]}>
          <${Badge} tone=${STATE_TONES[state]}>${state.replace("_", "-")}<//> <${Name} value=${detail} length=${1000} />
          ${blocked_by && html` <a href=${messageLink(topic, blocked_by)}>Show the blocking message</a>`}
          ${share && state === "delayed" && html`<${Cancellation} topic=${topic} message=${message} group=${group} />`}
          ${remedies.map((remedy) => html`<${Remedy} ...${remedy} />`)}
        <//>
        ${until_ms != null && html`<${Step} time=${timeOf(until_ms)} tone="future">${DEADLINES[state] ?? "Waits until then"}<//>`}
      </ol>
    </div>
  `;
}

function TracedMessage({ topic, message }) {
  const note = html`
    Key <${Key} message=${{ ...message, topic }} /> · id <code><${Name} value=${message.message_id ?? "unknown"} /></code>
  `;
  const location = message.removed
    ? html`<${Badge} tone="warning">no longer in the topic<//>`
    : html`<a href=${messageLink(topic, message)}>Show in the partition</a>`;
  return html`
    <${Card} title="Partition ${message.partition}, offset ${format.offset(message.offset)}" note=${note} actions=${location}>
      ${message.groups.map((delivery) => html`<${Timeline} topic=${topic} message=${message} delivery=${delivery} />`)}
      ${message.groups.length === 0 && html`<p>Published: ${timeOf(message.timestamp_ms)}. No group that you can see reads it.</p>`}
    <//>
  `;
}

function Results({ topic, parameters }) {
  const getFilter = useMessageFilter(topic, parameters);
  const { partition, offset, group } = parameters;
  const [scan, progress] = useScan(async (cursor, options) => {
    const subject = offset ? { partition: Number(partition), offset: BigInt(offset) } : await getFilter(options);
    const body = { ...subject, group, cursor };
    const page = await post(path`v1/topics/${topic.name}/messages:trace`, body, options);
    return { ...page, warnings: page.notes };
  });
  const [visible, pager] = usePages(scan.messages, PAGE_SIZE, "traced");
  return html`
    ${progress}
    <${Warnings} items=${scan.warnings} limit=${10} />
    ${scan.status === "done" && scan.found === 0 && html`<${Empty}>No such message was found.<//>`}
    ${visible.map((message) => html`<${TracedMessage} topic=${topic.name} message=${message} />`)}
    ${pager}
  `;
}

function requireSubject({ key, id }) {
  if (Boolean(key) === Boolean(id)) throw new Error("Enter either a key or a message id");
}

export function Trace({ topic, parameters }) {
  const [round, setRound] = useState(0);
  return html`
    <${Card} title="Trace" note="Enter a key or a message id to see what each group has done with those messages">
      <${FilterForm} parameters=${parameters} fields=${FIELDS} verb="Trace" validate=${requireSubject}
        onRepeat=${() => setRound(round + 1)} />
    <//>
    ${
      (parameters.key || parameters.id || parameters.offset) &&
      html`<${Results} key=${JSON.stringify([parameters, round])} topic=${topic} parameters=${parameters} />`
    }
  `;
}
