// The dialogs that show what the broker says a change would give up, and then send exactly what it has counted.

import { useState } from "../vendor/hooks.js";
import { post, request } from "./api.js";
import { Confirmation, FormDialog, Notice, PreviewConfirmation, STAY_OPEN, html } from "./components.js";
import { sentence } from "./format.js";

/**
 * @typedef {{ method: string, url: string, body?: object }} Change
 * @typedef {{ kind: string, text: string, topic: string | null }} Consequence
 * @typedef {{ consequences: Consequence[], notes: string[], body?: object, send: () => Promise<any> }} Preview
 */

/**
 * Asks the broker for the consequences of a change. `send` then performs it.
 * @param {Change} change
 * @param {AbortSignal} [signal]
 * @returns {Promise<Preview>}
 */
export async function previewChange({ method, url, body }, signal) {
  const answer = await post("v1/changes:preview", { method, path: `/${url}`, body }, { signal });
  const counted = answer.body ?? body;
  return { ...answer, body: counted, send: () => request(method, url, { body: counted, ifMatch: answer.if_match }) };
}

/** @param {Preview} preview */
export const Consequences = ({ consequences, notes }) => html`
  ${consequences.map(({ text }) => html`<${Notice} tone="warning">${sentence(text)}<//>`)}
  ${notes.map((text) => html`<${Notice}>${sentence(text)}<//>`)}
`;

/**
 * Shows `children` and the consequences of `change()`, and calls `onChange` with the response once it is performed.
 * @param {{ change: () => Change, onChange: (response: any) => void, children: unknown }} properties
 */
export function ChangeConfirmation({ change, onChange, children, ...properties }) {
  const preview = async (/** @type {AbortSignal} */ signal) => previewChange(change(), signal);
  const perform = (/** @type {Preview} */ { send }) => send().then(onChange);
  return html`
    <${PreviewConfirmation} ...${properties} lead=${children} preview=${preview} perform=${perform}>
      ${(/** @type {Preview} */ answer) => html`<${Consequences} ...${answer} />`}
    <//>
  `;
}

/**
 * A form that performs `change()`, unless that is null. If it has consequences, it first asks `question()`.
 * @param {{
 *   change: () => Change | null, question?: () => unknown, title: unknown, verb: string,
 *   onChange: () => void, onClose: () => void,
 * }} properties
 */
export function ChangeForm({ change, question, onChange, ...form }) {
  const [asked, ask] = useState(/** @type {Preview | null} */ (null));
  async function perform() {
    const chosen = change();
    if (!chosen) return;
    const preview = await previewChange(chosen);
    if (preview.consequences.length + preview.notes.length === 0) return preview.send().then(onChange);
    ask(preview);
    return STAY_OPEN;
  }
  if (!asked) return html`<${FormDialog} ...${form} perform=${perform} />`;
  const deletesFrom = asked.consequences.find((/** @type {Consequence} */ { kind }) => kind === "delete")?.topic ?? undefined;
  const verb = `${form.verb} ${deletesFrom ? "and delete messages" : "anyway"}`;
  // The focus is on the warning or on the field for the name, where a repeated Enter does nothing.
  return html`
    <${Confirmation} title=${question?.() ?? form.title} verb=${verb} phrase=${deletesFrom} isDangerous=${asked.consequences.length > 0}
      perform=${() => asked.send().then(onChange).then(form.onClose)} onClose=${() => ask(null)}>
      <div class="stack" tabindex="-1" autofocus=${!deletesFrom}><${Consequences} ...${asked} /></div>
    <//>
  `;
}
