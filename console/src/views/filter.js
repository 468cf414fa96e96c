// The form that selects messages for a search, a trace, the live tail or a list of failures. Its values are parameters of the page's URL.

import { useRef } from "../../vendor/hooks.js";
import { ApiError } from "../api.js";
import { Choice, ErrorNotice, ExactField, Field, html } from "../components.js";
import { withKeyInTopic } from "../schemas.js";
import { link, useAction, useForm } from "../state.js";
import { isLocalTime, parseTime, withZone } from "../units.js";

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

/** The fields that are compared with the data of messages, in which a space counts. The others are trimmed. */
const EXACT_FIELDS = ["key", "id", "text"];
const ERROR_CLASSES = ["", "transient", "permanent", "lease_expired"];
const TIME_FIELDS = ["from", "to"];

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

/** The parameter for the text in a field. A time gets its zone, so that the URL selects the same messages everywhere. */
function toParameter(name, text) {
  if (EXACT_FIELDS.includes(name)) return text;
  return TIME_FIELDS.includes(name) ? withZone(text.trim()) : text.trim();
}

/** Like `toFilter`, for a URL that may have been written elsewhere. It fails as the broker does for an invalid filter. */
export function filterOfUrl(parameters) {
  try {
    const local = TIME_FIELDS.map((name) => parameters[name] ?? "").find(isLocalTime);
    if (local) throw new Error(`The time ${local} in the URL has no zone. Add one, or submit the form to use yours`);
    return hasFilter(parameters) ? toFilter(parameters) : undefined;
  } catch (error) {
    throw new ApiError(400, { title: error.message });
  }
}

/** Returns a function that resolves to the filter of `parameters`, if any. All pages need the same one, so it is built once. */
export function useMessageFilter(topic, parameters) {
  const stored = useRef();
  return async (options) => (stored.current ??= await withKeyInTopic(topic.name, filterOfUrl(parameters), options));
}

function Form({ view = "topic", parameters, fields, verb, validate, onRepeat }) {
  const initial = Object.fromEntries(fields.map((name) => [name, parameters[name] ?? ""]));
  const [form, bind] = useForm({ ...initial, encoding: parameters.encoding ?? "text" });
  const submit = useAction(() => {
    const values = Object.fromEntries(Object.entries(form).map(([name, text]) => [name, toParameter(name, text)]));
    toFilter(values);
    validate?.(values);
    const filled = Object.entries(values).filter(([name, value]) => (name === "encoding" ? value !== "text" : value));
    const { [view]: name, topic, tab } = parameters;
    const target = link(view, { [view]: name, topic, tab, ...Object.fromEntries(filled) });
    if (target === link(view, parameters)) onRepeat?.();
    else location.hash = target;
  });
  function field(name) {
    if (name === "class") {
      const option = (value) => html`<option value=${value}>${value || "any"}</option>`;
      return html`<${Field} label="Error class"><select ...${bind(name)}>${ERROR_CLASSES.map(option)}</select><//>`;
    }
    const [label, placeholder] = FIELDS[name];
    const input = { placeholder, spellcheck: false, ...bind(name) };
    return html`
      ${
        EXACT_FIELDS.includes(name)
          ? html`<${ExactField} label=${label} ...${input} />`
          : html`<${Field} label=${label}><input ...${input} /><//>`
      }
      ${name === "key" && html`<${Choice} label="Key format" options=${["text", "base64"]} ...${bind("encoding")} />`}
    `;
  }
  return html`
    <form class="filter" onSubmit=${submit.run}>${fields.map(field)}<button class="primary">${verb}</button></form>
    <${ErrorNotice} error=${submit.error} />
  `;
}

/** Submitting opens the URL of `view` with the new values, or calls `onRepeat` if they are the same. `validate(values)` may throw. */
export const FilterForm = (properties) => html`<${Form} key=${JSON.stringify(properties.parameters)} ...${properties} />`;
