// Resets the offsets of a group, after a preview of the same request.

import { useState } from "../../vendor/hooks.js";
import { path, post } from "../api.js";
import { Card, ConfirmButton, ErrorNotice, Field, Name, Notice, Table, html, numberColumn } from "../components.js";
import * as format from "../format.js";
import { useAction, useForm } from "../state.js";
import { parseTime } from "../units.js";
import { topicsOf } from "./groups.js";

function toRequest({ topic, target, time, offset, partitions }) {
  let to = target;
  if (target === "time") to = { time_ms: parseTime(time) };
  if (target === "offset") to = { offset: BigInt(offset) };
  return { topic, to, partitions: partitions.match(/\d+/g)?.map(Number) };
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

/** The signs of running consumers that are not members. The broker refuses a reset only if there are members. */
const warningNotices = ({ warnings = [] }) => warnings.map((text) => html`<${Notice} tone="warning">${text}<//>`);

export function Reset({ group, onChange }) {
  const topics = topicsOf(group);
  const [applied, setApplied] = useState(null);
  const send = (body) => post(path`v1/groups/${group.group}/offsets:reset`, body);
  const initial = { topic: topics[0] ?? "", target: "earliest", time: "", offset: "", partitions: "" };
  const [form, bind] = useForm(initial, () => preview.reset());
  const preview = useAction(async () => {
    setApplied(null);
    const body = toRequest(form);
    return { ...(await send({ ...body, dry_run: true })), body };
  });
  async function apply() {
    setApplied(await send(preview.result.body));
    preview.reset();
    onChange();
  }
  const retained = preview.error?.problem?.retained;
  const confirmation = ({ body, offsets, skipped_messages: skipped }) => html`
    <${ConfirmButton} title="Reset the offsets?" verb="Reset offsets" perform=${apply}>
      ${warningNotices(preview.result)}
      ${skipped > 0 && html`<${Notice} tone="warning">This skips up to ${format.plural(skipped, "message")} that the group has not processed.<//>`}
      <p>
        The group <strong><${Name} value=${group.group} /></strong> will have ${summary(offsets)} of ${body.topic}.
      </p>
      ${body.to === "latest" && html`<p>Messages that were published after the preview are also skipped.</p>`}
      ${body.to.time_ms !== undefined && html`<p>Messages that were published after the preview, but before that time, are also skipped.</p>`}
      ${group.type === "share" && html`<p>The reset discards the group's leases, retries and paused keys.</p>`}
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
          <input pattern="[0-9]+(, *[0-9]+)*" placeholder="all, or 0, 1, 2" ...${bind("partitions")} />
        <//>
        <button class="primary" disabled=${preview.isRunning}>Preview</button>
      </form>
      <${ErrorNotice} error=${preview.error} />
      ${retained && html`<${Table} columns=${RANGE_COLUMNS} rows=${retained} />`}
    <//>
    ${
      preview.result &&
      html`<${Card} title="Preview" note=${summary(preview.result.offsets)} actions=${confirmation(preview.result)}>
      ${warningNotices(preview.result)}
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
