// The form that selects messages for a search, a trace or the live tail. Its values are parameters of the page's URL.

import { useRef, useState } from "../../vendor/hooks.js";
import { Choice, ErrorNotice, Field, html } from "../components.js";
import { withKeyInTopic } from "../schemas.js";
import { link, useAction, useForm } from "../state.js";
import { parseTime } from "../units.js";

/** The label and the placeholder of each parameter. */
const FIELDS = {
  key: ["Key", "any"],
  id: ["Message id", "any"],
  header: ["Header", "name, or name: value"],
  text: ["Text", "case-sensitive"],
  group: ["Group", "all"],
  from: ["From", "1h, or 2026-01-31 12:00"],
  to: ["Until", "no limit"],
};

export const MESSAGE_FIELDS = ["key", "id", "header", "text", "from", "to"];

function parseHeader(text) {
  const [name, value] = text.split(/:(.*)/s);
  return { name: name.trim(), value: value?.trim() };
}

/** Converts the parameters to a `filter` of the API. An age counts from now. */
const toFilter = ({ key, encoding, id, header, text, from, to }) => ({
  [encoding === "base64" ? "message_key_base64" : "message_key"]: key || undefined,
  message_id: id || undefined,
  headers: header ? [parseHeader(header)] : undefined,
  text: text || undefined,
  from_ms: from ? parseTime(from) : undefined,
  to_ms: to ? parseTime(to) : undefined,
});

export const hasFilter = (parameters) => MESSAGE_FIELDS.some((name) => parameters[name]);

/** Returns a function that resolves to the filter of `parameters`, if any. All pages need the same one, so it is built once. */
export function useMessageFilter(topic, parameters) {
  const [typed] = useState(() => (hasFilter(parameters) ? toFilter(parameters) : undefined));
  const stored = useRef();
  return async (options) => (stored.current ??= await withKeyInTopic(topic.name, typed, options));
}

function Form({ parameters, fields, verb, validate, onRepeat }) {
  const initial = Object.fromEntries(fields.map((name) => [name, parameters[name] ?? ""]));
  const [form, bind] = useForm({ ...initial, encoding: parameters.encoding ?? "text" });
  const submit = useAction(() => {
    toFilter(form);
    validate?.(form);
    const filled = Object.entries(form).filter(([name, value]) => (name === "encoding" ? value !== "text" : value));
    const target = link("topic", { topic: parameters.topic, tab: parameters.tab, ...Object.fromEntries(filled) });
    if (target === link("topic", parameters)) onRepeat?.();
    else location.hash = target;
  });
  function field(name) {
    const [label, placeholder] = FIELDS[name];
    return html`
      <${Field} label=${label}><input placeholder=${placeholder} spellcheck=${false} ...${bind(name)} /><//>
      ${name === "key" && html`<${Choice} label="Key format" options=${["text", "base64"]} ...${bind("encoding")} />`}
    `;
  }
  return html`
    <form class="filter" onSubmit=${submit.run}>${fields.map(field)}<button class="primary">${verb}</button></form>
    <${ErrorNotice} error=${submit.error} />
  `;
}

/** Submitting opens the URL with the new values, or calls `onRepeat` if they are the same. `validate(values)` may throw. */
export const FilterForm = (properties) => html`<${Form} key=${JSON.stringify(properties.parameters)} ...${properties} />`;
