// The form that publishes one message.

import { path, post } from "../api.js";
import { Card, ErrorNotice, ExactField, Field, IntegerField, Notice, html, isMirrored } from "../components.js";
import * as format from "../format.js";
import { link, useAction, useForm } from "../state.js";
import { parseDuration, parseInteger } from "../units.js";
import { parsePairs } from "./topics.js";

function toMessage(form) {
  return {
    message_key: form.key || undefined,
    partition: form.partition ? parseInteger(form.partition, "the partition") : undefined,
    delay_ms: form.delay ? parseDuration(form.delay) : undefined,
    headers: parsePairs(form.headers, ":").map(([name, value]) => ({ name, value })),
    ...(form.encoding === "base64"
      ? { payload_base64: form.payload.replace(/\s/g, "") }
      : { payload: form.encoding === "tombstone" ? null : form.payload }),
  };
}

export function Publish({ topic, may }) {
  const [form, bind] = useForm({ key: "", partition: "", delay: "", encoding: "text", payload: "", headers: "" });
  const publish = useAction(async () => {
    const response = await post(path`v1/topics/${topic.name}/messages:publish`, { messages: [toMessage(form)] });
    return response.messages[0];
  });
  function stored({ partition, offset }) {
    const position = `partition ${partition}, offset ${format.offset(offset)}`;
    const href = link("topic", { topic: topic.name, tab: "messages", partition, offset });
    return html`<${Notice} tone="good">Stored at ${may("topic", "read") ? html`<a href=${href}>${position}</a>` : position}.<//>`;
  }
  return html`
    <${Card} title="Publish a message">
      <form class="stack" onSubmit=${publish.run}>
        <div class="fields">
          <${ExactField} label="Key" placeholder="none" ...${bind("key")} />
          <${IntegerField} label="Partition" placeholder="by key" ...${bind("partition")} />
          <${Field} label="Delay for share groups">
            <input placeholder="none, or 30s, 2h" ...${bind("delay")} />
          <//>
          <${Field} label="Format">
            <select ...${bind("encoding")}>
              <option value="text">Text</option>
              <option value="base64">Binary, as base64</option>
              <option value="tombstone">Tombstone</option>
            </select>
          <//>
        </div>
        <${Field} label="Payload">
          <textarea rows="8" spellcheck=${false} disabled=${form.encoding === "tombstone"} ...${bind("payload")}></textarea>
        <//>
        <${Field} label="Headers, one per line">
          <textarea rows="2" placeholder="source: console" ...${bind("headers")}></textarea>
        <//>
        <${ErrorNotice} error=${publish.error} isChange />
        ${publish.result && stored(publish.result)}
        <div><button class="primary" disabled=${publish.isRunning || isMirrored(topic)}>Publish</button></div>
      </form>
    <//>
  `;
}
