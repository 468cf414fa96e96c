// The settings of a topic and of the cluster, and the dialog that changes one value.

import { useState } from "../../vendor/hooks.js";
import { get, getSchemas, patch, path, previewDeletion } from "../api.js";
import {
  Badge,
  Card,
  Choice,
  Confirmation,
  Field,
  FormDialog,
  IntegerField,
  Loaded,
  Name,
  Notice,
  RowButton,
  STAY_OPEN,
  Table,
  html,
  useFilter,
} from "../components.js";
import { useForm, usePoll } from "../state.js";
import { formatSetting, parseInteger, parseSetting, settingHint } from "../units.js";

const INTERVAL_MS = 5_000;
const RETENTION_WAIT = "corelog.retention.wait";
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
 * Edits `setting`, which is `{ name, value, description }`, and calls `save` with the plain value. If `removal` labels that
 * choice, the user can also save null. If `warn(value)` resolves to a warning `{ text, deletesFrom }`, another dialog
 * asks. `deletesFrom` is the topic that loses messages, if any, and the user must type its name.
 */
export function ValueDialog({ setting, schema, removal, save, warn, onClose, children }) {
  const { name, value, description } = setting;
  const [form, bind] = useForm({ value: formatSetting(name, value) });
  const [isChecked, setChecked] = useState(false);
  const isRemoved = isChecked && Boolean(removal);
  const choices = useChoices(schema, name);
  const [asked, ask] = useState(null);
  async function perform() {
    const chosen = isRemoved ? null : parseSetting(name, form.value);
    const warning = await warn?.(chosen);
    if (!warning) return save(chosen);
    ask({ chosen, ...warning });
    return STAY_OPEN;
  }
  if (asked) {
    const { chosen, text, deletesFrom } = asked;
    const title = chosen === null ? `Reset ${name}?` : `Set ${name} to ${formatSetting(name, chosen) || "the empty value"}?`;
    // The focus is on the warning or on the field for the name, where a repeated Enter does nothing.
    return html`
      <${Confirmation} title=${title} verb=${deletesFrom ? "Save and delete messages" : "Save anyway"} phrase=${deletesFrom}
        isDangerous=${Boolean(deletesFrom)} perform=${() => save(chosen).then(onClose)} onClose=${() => ask(null)}>
        <div tabindex="-1" autofocus=${!deletesFrom}><${Notice} tone="warning">${text}<//></div>
      <//>
    `;
  }
  const input = { ...bind("value"), disabled: isRemoved };
  const hint = settingHint(name);
  return html`
    <${FormDialog} title="Change ${name}" verb="Save" perform=${perform} onClose=${onClose}>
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
  async function warn(name, value) {
    const { loss, endsWait } = await previewDeletion(topic.name, { settings: { [name]: value } });
    // The broker's warning of a loss also says whether the wait ends.
    if (loss) return { text: loss, deletesFrom: topic.name };
    const remedy = name === RETENTION_WAIT ? "" : ` To keep the wait, first set ${RETENTION_WAIT} to true.`;
    return endsWait && { text: `Retention will no longer wait for groups, and will delete messages that they have not finished.${remedy}` };
  }
  const editor = (setting, onClose) => html`
    <${ValueDialog} setting=${setting} schema="TopicSettingChanges" removal=${!setting.is_default && "Use the default"}
      save=${(value) => patch(url, { settings: { [setting.name]: value } }).then(poll.reload)}
      warn=${(value) => warn(setting.name, value)} onClose=${onClose} />
  `;
  return html`<${SettingsCard} poll=${poll} note="The values in effect" editor=${may("topic", "alter_configs") && editor} />`;
}

function ClusterSettingDialog({ setting, onChange, onClose }) {
  const [form, bind] = useForm({ broker: "" });
  const typed = form.broker.trim();
  const isStored = typed ? setting.overrides.some((own) => String(own.broker) === typed) : setting.source === "cluster";
  async function save(value) {
    const broker = typed ? parseInteger(typed, "the broker") : undefined;
    await patch("v1/cluster/config", { settings: { [setting.name]: value }, broker });
    onChange();
  }
  return html`
    <${ValueDialog} setting=${setting} schema="ClusterSettingChanges" removal=${isStored && "Remove the stored value"}
      save=${save} onClose=${onClose}>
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
