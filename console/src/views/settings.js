// The settings of a topic and of the cluster, and the dialog that changes one value.

import { useState } from "../../vendor/hooks.js";
import { get, getSchemas, path } from "../api.js";
import { ChangeForm } from "../changes.js";
import {
  Badge,
  Card,
  Choice,
  Field,
  IntegerField,
  Loaded,
  Name,
  RowButton,
  Table,
  html,
  useFilter,
} from "../components.js";
import { useForm, usePoll } from "../state.js";
import { formatSetting, parseInteger, parseSetting, settingHint } from "../units.js";

const INTERVAL_MS = 5_000;
const VALUE_NAMES = new Map([
  ["", "empty"],
  ["9223372036854775807", "no limit"],
]);

/** The valid values of a setting according to the OpenAPI `schema`, if they are few. */
function useChoices(schema, name) {
  const property = usePoll(getSchemas, [], null).data?.[schema]?.properties?.[name];
  return property?.anyOf?.[0].enum;
}

/**
 * Edits `setting`, which is `{ name, value, description }`. `change(value)` returns the request that saves the plain value. If
 * `removal` labels that choice, the user can also save null.
 */
export function ValueDialog({ setting, schema, removal, change, onChange, onClose, children }) {
  const { name, value, description } = setting;
  const [form, bind] = useForm({ value: formatSetting(name, value) });
  const [isChecked, setChecked] = useState(false);
  const isRemoved = isChecked && Boolean(removal);
  const choices = useChoices(schema, name);
  const chosen = () => (isRemoved ? null : parseSetting(name, form.value));
  const question = () => (isRemoved ? `Reset ${name}?` : `Set ${name} to ${formatSetting(name, chosen()) || "the empty value"}?`);
  const input = { ...bind("value"), disabled: isRemoved };
  const hint = settingHint(name);
  return html`
    <${ChangeForm} title="Change ${name}" verb="Save" change=${() => change(chosen())} question=${question} onChange=${onChange}
      onClose=${onClose}>
      ${description && html`<p>${description}</p>`}
      ${children}
      ${
        choices
          ? html`<${Choice} label="Value" options=${[...new Set([...choices, form.value])]} ...${input} />`
          : html`<${Field} label="Value"><input autofocus autocomplete="off" ...${input} /><//>`
      }
      ${hint && html`<p class="muted">${hint}</p>`}
      ${
        removal &&
        html`<label class="check">
          <input type="checkbox" checked=${isChecked} onChange=${() => setChecked(!isChecked)} />${removal}
        </label>`
      }
    <//>
  `;
}

const SettingValue = ({ name, value }) =>
  VALUE_NAMES.has(value)
    ? html`<span class="muted">${VALUE_NAMES.get(value)}</span>`
    : html`<code title=${value}><${Name} value=${formatSetting(name, value)} length=${60} /></code>`;

/** Lists the settings in `poll`, the changed ones first. `editor(setting, onClose)` returns a dialog. */
function SettingsCard({ poll, note, editor }) {
  const [matches, filter] = useFilter("Filter settings");
  const [edited, edit] = useState(null);
  const isChanged = ({ source, overrides }) => source !== "default" || overrides?.length > 0;
  const summary = ({ name, description }) => html`<code>${name}</code><p class="muted small">${description}</p>`;
  const values = ({ name, value, overrides = [] }) => html`
    <${SettingValue} name=${name} value=${value} />
    ${overrides.map((own) => html`<p class="small">broker ${own.broker}: <${SettingValue} name=${name} value=${own.value} /></p>`)}
  `;
  const source = ({ source }) => html`<${Badge} tone=${source === "default" ? "" : "accent"}>${source}<//>`;
  const action = (setting) =>
    !setting.read_only && html`<${RowButton} verb="Change" subject=${setting.name} onClick=${() => edit(setting)} />`;
  const columns = [
    ["Setting", summary, "", (setting) => setting.name],
    ["Value", values, "nowrap"],
    ["Source", source, "", (setting) => setting.source],
    editor && ["Actions", action, "number"],
  ];
  const table = (settings) => html`
    <${Table} columns=${columns} pageSize=${100} rowKey=${(setting) => setting.name} empty="No setting matches the filter."
      rows=${settings.filter((setting) => matches(setting.name)).sort((a, b) => isChanged(b) - isChanged(a))} />
  `;
  return html`
    <${Card} title="Settings" note=${note} actions=${filter}>
      <${Loaded} poll=${poll}>${table}<//>
      ${edited && editor && editor(edited, () => edit(null))}
    <//>
  `;
}

export function TopicSettings({ topic, may }) {
  const url = path`v1/topics/${topic.name}`;
  async function load(signal) {
    const { settings } = await get(`${url}/settings`, { signal });
    return settings.map((setting) => ({ ...setting, source: setting.is_default ? "default" : "topic" }));
  }
  const poll = usePoll(load, [], INTERVAL_MS);
  const editor = (setting, onClose) => html`
    <${ValueDialog} setting=${setting} schema="TopicSettingChanges" removal=${!setting.is_default && "Use the default"}
      change=${(value) => ({ method: "PATCH", url, body: { settings: { [setting.name]: value } } })}
      onChange=${poll.reload} onClose=${onClose} />
  `;
  return html`<${SettingsCard} poll=${poll} note="The values in effect" editor=${may("topic", "alter_configs") && editor} />`;
}

function ClusterSettingDialog({ setting, onChange, onClose }) {
  const [form, bind] = useForm({ broker: "" });
  const typed = form.broker.trim();
  const isStored = typed ? setting.overrides.some((own) => String(own.broker) === typed) : setting.source === "cluster";
  function change(value) {
    const broker = typed ? parseInteger(typed, "the broker") : undefined;
    return { method: "PATCH", url: "v1/cluster/config", body: { settings: { [setting.name]: value }, broker } };
  }
  return html`
    <${ValueDialog} setting=${setting} schema="ClusterSettingChanges" removal=${isStored && "Remove the stored value"}
      change=${change} onChange=${onChange} onClose=${onClose}>
      ${setting.per_broker && html`<${IntegerField} label="Broker" placeholder="all" ...${bind("broker")} />`}
    <//>
  `;
}

export function ClusterSettings({ may }) {
  const poll = usePoll(async (signal) => (await get("v1/cluster/config", { signal })).settings, [], INTERVAL_MS);
  const editor = (setting, onClose) =>
    html`<${ClusterSettingDialog} setting=${setting} onChange=${poll.reload} onClose=${onClose} />`;
  return html`
    <${SettingsCard} poll=${poll} editor=${may("cluster", "alter_cluster") && editor}
      note="Changes need no restart. A startup value comes from the configuration of the broker that serves this page." />
  `;
}
