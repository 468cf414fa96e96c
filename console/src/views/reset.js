// Resets the offsets of a group, after a preview of the same request.

import { useState } from "../../vendor/hooks.js";
import { path, post } from "../api.js";
import { Consequences, previewChange } from "../changes.js";
import { Card, ConfirmButton, ErrorNotice, Field, Name, Notice, PreviewConfirmation, Table, html, numberColumn } from "../components.js";
import * as format from "../format.js";
import { useAction, useForm } from "../state.js";
import { parseInteger, parseTime } from "../units.js";
import { topicsOf } from "./groups.js";

/** A leading zero shows that the comma before it separates thousands. */
function parsePartitions(text) {
  if (/,0\d/.test(text)) throw new Error(`Expected partitions such as 0, 1, 1000, but found "${text}"`);
  return text.trim() ? text.split(",").map((item) => parseInteger(item, "each partition")) : undefined;
}

function toRequest({ topic, target, time, offset, partitions }) {
  let to = target;
  if (target === "time") to = { time_ms: parseTime(time) };
  if (target === "offset") to = { offset: BigInt(offset) };
  return { topic: topic.trim(), to, partitions: parsePartitions(partitions) };
}

const movement = (it) => (it.previous_offset === null ? 0 : format.distance(it.previous_offset, it.offset));

function effect(it) {
  if (it.previous_offset === null) return "first offset";
  const moved = movement(it);
  return moved === 0 ? "unchanged" : `${format.count(Math.abs(moved))} ${moved < 0 ? "read again" : "skipped"}`;
}

function summary(offsets) {
  const repeated = format.sum(offsets, (it) => Math.max(0, -movement(it)));
  const skipped = format.sum(offsets, (it) => Math.max(0, movement(it)));
  const scope = format.plural(offsets.length, "partition");
  const unset = offsets.filter((it) => it.previous_offset === null).length;
  const note = unset === 0 ? "" : ` (not counting ${unset} without an offset, where all earlier messages are skipped)`;
  return `${format.plural(repeated, "message")} to read again and ${format.count(skipped)} to skip, in ${scope}${note}`;
}

const COLUMNS = [
  numberColumn("Partition", (it) => it.partition, String),
  numberColumn("Previous offset", (it) => it.previous_offset, format.offset),
  numberColumn("New offset", (it) => it.offset, format.offset),
  ["Effect", effect, "number", movement],
];

const RANGE_COLUMNS = [
  numberColumn("Partition", (it) => it.partition, String),
  numberColumn("Log start", (it) => it.log_start_offset, format.offset),
  numberColumn("High watermark", (it) => it.high_watermark, format.offset),
];

/** What a dry run says that the reset would drop or deliver again. */
const consequenceNotice = ({ consequences }) =>
  consequences && html`<${Notice} tone="warning">${format.sentence(consequences)}<//>`;

/** The signs of running consumers that are not members. The broker refuses a reset only if there are members. */
const warningNotices = ({ warnings = [] }) => warnings.map((text) => html`<${Notice} tone="warning">${format.visible(text)}<//>`);

export function Reset({ group, parameters, onChange }) {
  const topics = topicsOf(group);
  const [applied, setApplied] = useState(null);
  const url = path`v1/groups/${group.group}/offsets:reset`;
  const dryRun = (body, signal) => post(url, { ...body, dry_run: true }, { signal });
  const initial = { topic: parameters.topic ?? topics[0] ?? "", target: "earliest", time: "", offset: "", partitions: "" };
  const [form, bind] = useForm(initial, { onChange: () => preview.reset(), keptAs: "reset" });
  const preview = useAction(async () => {
    setApplied(null);
    const body = toRequest(form);
    return { ...(await dryRun(body)), body };
  });
  async function apply({ change }) {
    setApplied(await change.send());
    preview.reset();
    onChange();
  }
  const retained = preview.error?.problem?.retained;
  // The group may have changed since the preview, so the question counts again.
  async function count(signal) {
    const change = await previewChange({ method: "POST", url, body: preview.result.body }, signal);
    return { change, current: await dryRun(change.body, signal) };
  }
  const effects = ({ change, current }) => html`
    ${warningNotices(current)}
    <${Consequences} ...${change} />
    <p>The group <strong><${Name} value=${group.group} /></strong> will have ${summary(current.offsets)} of ${change.body.topic}.</p>
  `;
  const confirmation = html`
    <${ConfirmButton} dialog=${PreviewConfirmation} title="Reset the offsets?" verb="Reset offsets" preview=${count} perform=${apply}>
      ${effects}
    <//>
  `;
  return html`
    <${Card} title="Reset offsets" note="A preview changes nothing">
      ${
        group.members.length > 0 &&
        html`<${Notice} tone="warning">
          The group has ${format.plural(group.members.length, "member")}, which would overwrite a reset. Stop its consumers first.
        <//>`
      }
      <form class="fields" onSubmit=${preview.run}>
        <${Field} label="Topic"><input required list="group-topics" ...${bind("topic")} /><//>
        <datalist id="group-topics">${topics.map((topic) => html`<option value=${topic} />`)}</datalist>
        <${Field} label="Reset to">
          <select ...${bind("target")}>
            <option value="earliest">The oldest message</option>
            <option value="latest">The end</option>
            <option value="time">A time</option>
            <option value="offset">An offset</option>
          </select>
        <//>
        ${
          form.target === "time" &&
          html`<${Field} label="Age or local time"><input placeholder="1h, or 2026-01-31 12:00" required ...${bind("time")} /><//>`
        }
        ${
          form.target === "offset" &&
          html`<${Field} label="Offset"><input inputmode="numeric" pattern="[0-9]+" required ...${bind("offset")} /><//>`
        }
        <${Field} label="Partitions">
          <input placeholder="all, or 0, 1, 2" ...${bind("partitions")} />
        <//>
        <button class="primary" disabled=${preview.isRunning}>Preview</button>
      </form>
      <${ErrorNotice} error=${preview.error} />
      ${retained && html`<${Table} columns=${RANGE_COLUMNS} rows=${retained} />`}
    <//>
    ${
      preview.result &&
      html`<${Card} title="Preview" note=${summary(preview.result.offsets)} actions=${confirmation}>
      ${warningNotices(preview.result)}
      ${consequenceNotice(preview.result)}
      <${Table} columns=${COLUMNS} rows=${preview.result.offsets} />
    <//>`
    }
    ${
      applied &&
      html`<${Card} title="Result">
      <${Notice} tone="good">The offsets were reset: ${summary(applied.offsets)}.<//>
      ${warningNotices(applied)}
      <${Table} columns=${COLUMNS} rows=${applied.offsets} />
    <//>`
    }
  `;
}
