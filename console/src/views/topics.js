// The list of topics.

import { useState } from "../../vendor/hooks.js";
import { list, post } from "../api.js";
import {
  Badge,
  Card,
  Dialog,
  ErrorNotice,
  Field,
  Loaded,
  Page,
  Table,
  TopicLink,
  html,
  isMirrored,
  useFilter,
} from "../components.js";
import * as format from "../format.js";
import { link, useAction, useForm, usePoll } from "../state.js";

/** Parses the nonempty lines of `text` as pairs. */
export function parsePairs(text, separator) {
  const lines = text.split("\n").filter((line) => line.trim());
  return lines.map((line) => {
    const position = line.indexOf(separator);
    if (position < 1) throw new Error(`Expected NAME${separator}VALUE, but found "${line}"`);
    return [line.slice(0, position).trim(), line.slice(position + 1).trim()];
  });
}

function CreateTopic({ onClose }) {
  const [form, bind] = useForm({ name: "", partitions: "1", settings: "" });
  const create = useAction(async () => {
    const settings = Object.fromEntries(parsePairs(form.settings, "="));
    await post("v1/topics", { name: form.name, partitions: Number(form.partitions), settings });
    location.hash = link("topic", { topic: form.name });
  });
  return html`
    <${Dialog} title="Create a topic" onClose=${onClose}>
      <form class="stack" onSubmit=${create.run}>
        <${Field} label="Name"><input required autofocus ...${bind("name")} /><//>
        <${Field} label="Partitions"><input type="number" min="1" required ...${bind("partitions")} /><//>
        <${Field} label="Settings, one per line">
          <textarea rows="3" placeholder="retention.ms=86400000" ...${bind("settings")}></textarea>
        <//>
        <${ErrorNotice} error=${create.error} isChange />
        <div class="actions end"><button class="primary" disabled=${create.isRunning}>Create</button></div>
      </form>
    <//>
  `;
}

const mirrorBadge = (topic) => isMirrored(topic) && html`<${Badge} tone="accent">read-only mirror<//>`;

const COLUMNS = [
  ["Topic", (topic) => html`<${TopicLink} topic=${topic.name} /> ${mirrorBadge(topic)}`],
  ["Partitions", (topic) => format.count(topic.partitions), "number"],
  ["Durability", (topic) => topic.durability],
  [
    "Settings",
    (topic) =>
      Object.entries(topic.settings)
        .map((pair) => pair.join("="))
        .join(", "),
    "preview muted",
  ],
];

export function Topics({ identity }) {
  const poll = usePoll((signal) => list("v1/topics", "topics", signal), [], 5_000);
  const [matches, filter] = useFilter("Filter topics");
  const [isCreating, setCreating] = useState(false);
  const table = (topics) => html`
    <${Table} columns=${COLUMNS} rows=${topics.filter((topic) => matches(topic.name))}
      empty=${topics.length ? "No topic matches the filter." : "There are no topics that you can see."} />
  `;
  return html`
    <${Page} title="Topics" actions=${html`<button class="primary" onClick=${() => setCreating(true)}>Create topic</button>`}>
      <${Card} title="Tenant ${identity.tenant}" actions=${filter}><${Loaded} poll=${poll}>${table}<//><//>
      ${isCreating && html`<${CreateTopic} onClose=${() => setCreating(false)} />`}
    <//>
  `;
}
