// The elements that all views share. Preact inserts every value as text, never as markup.

import { useId, useLayoutEffect, useRef, useState } from "../vendor/hooks.js";
import htm from "../vendor/htm.js";
import { h } from "../vendor/preact.js";
import * as format from "./format.js";
import { link, useAction } from "./state.js";

export const html = htm.bind(h);

/** A name or other short text that a client chose. */
export const Name = ({ value, length = 120 }) => html`<bdi class="name">${format.clip(value, length)}</bdi>`;

export const TopicLink = ({ topic }) => html`<a href=${link("topic", { topic })}><${Name} value=${topic} /></a>`;

/** `tone` is "good", "warning", "bad" or absent. */
export const Badge = ({ tone = "", children }) => html`<span class="badge ${tone}">${children}</span>`;

/** Whether the topic belongs to a mirror and rejects publishes. It requires permission to see the topic's settings. */
export const isMirrored = (topic) => "corelog.mirror.source" in topic.settings;

export const Notice = ({ tone = "", children }) =>
  html`<div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>${children}</div>`;

export const Empty = ({ children }) => html`<p class="empty">${children}</p>`;

export const Field = ({ label, children }) => html`<label class="field"><span>${label}</span>${children}</label>`;

export const Page = ({ title, parent, actions, children }) => html`
  <header class="page-header">
    <div>
      ${parent && html`<a class="parent" href=${link(parent.view)}>${parent.label}</a>`}
      <h1><${Name} value=${title} length=${250} /></h1>
    </div>
    <div class="actions">${actions}</div>
  </header>
  ${children}
`;

export const Card = ({ title, note, actions, children }) => html`
  <section class="card" aria-label=${title}>
    <header>
      <div>
        <h2>${title}</h2>
        ${note && html`<p class="muted">${note}</p>`}
      </div>
      <div class="actions">${actions}</div>
    </header>
    ${children}
  </section>
`;

/** `items` holds `[label, value, tone]`. */
export const Stats = ({ items }) => html`
  <dl class="stats">
    ${items.map(([label, value, tone]) => html`<div><dt>${label}</dt><dd class=${tone || ""}>${value}</dd></div>`)}
  </dl>
`;

/** `items` holds `[label, value]`. */
export const Properties = ({ items }) => html`
  <dl class="properties">${items.map(([label, value]) => html`<dt>${label}</dt><dd>${value}</dd>`)}</dl>
`;

/** `tabs` holds `[id, label]`. */
export const Tabs = ({ tabs, current, href }) => html`
  <nav class="tabs" aria-label="Sections">
    ${tabs.map(([id, label]) => html`<a href=${href(id)} aria-current=${id === current ? "page" : null}>${label}</a>`)}
  </nav>
`;

export function ErrorNotice({ error, isChange }) {
  if (!error) return null;
  const message = format.clip(error.message, 1000);
  if (error.status === 403) return html`<${Notice} tone="warning"><strong>Not permitted:</strong> ${message}<//>`;
  const isUnknown = isChange && (error.status === 0 || error.status === 504);
  return html`<${Notice} tone="bad">${message}${isUnknown && ". The change may have taken effect."}<//>`;
}

/** Renders `children(data)` for the result of `usePoll`, or its loading, error or stale state. */
export function Loaded({ poll, children }) {
  const { data, error, loadedAt } = poll;
  if (data === undefined) {
    return error ? html`<${ErrorNotice} error=${error} />` : html`<p class="empty" role="status">Loading…</p>`;
  }
  return html`
    ${
      error &&
      html`<${Notice} tone="warning">
      Showing data from ${format.clock(loadedAt)}. ${format.clip(error.message, 300)}.
    <//>`
    }
    <div class=${error ? "stack stale" : "stack"}>${children(data)}</div>
  `;
}

/** Returns the rows of the current page, and the controls that select a page. */
export function usePages(rows, size) {
  const [selected, select] = useState(0);
  const last = Math.max(0, Math.ceil(rows.length / size) - 1);
  const page = Math.min(selected, last);
  const visible = rows.slice(page * size, (page + 1) * size);
  const range = `${format.count(page * size + 1)}–${format.count(page * size + visible.length)}`;
  const controls = html`
    <div class="pager">
      <span class="muted">${range} of ${format.count(rows.length)}</span>
      <button type="button" disabled=${page === 0} onClick=${() => select(0)}>First</button>
      <button type="button" disabled=${page === 0} onClick=${() => select(page - 1)}>Previous</button>
      <button type="button" disabled=${page === last} onClick=${() => select(page + 1)}>Next</button>
      <button type="button" disabled=${page === last} onClick=${() => select(last)}>Last</button>
    </div>
  `;
  return [visible, last > 0 && controls];
}

/** A paginated table. `columns` holds `[heading, cell(row), class]`. */
export function Table({ columns, rows, empty, pageSize = 50, rowKey }) {
  const [visible, pager] = usePages(rows, pageSize);
  if (rows.length === 0) return html`<${Empty}>${empty}<//>`;
  const cells = (row) => columns.map(([, cell, kind]) => html`<td class=${kind}>${cell(row)}</td>`);
  return html`
    <div class="table" tabindex="0">
      <table>
        <thead>
          <tr>${columns.map(([heading, , kind]) => html`<th scope="col" class=${kind}>${heading}</th>`)}</tr>
        </thead>
        <tbody>${visible.map((row) => html`<tr key=${rowKey?.(row)}>${cells(row)}</tr>`)}</tbody>
      </table>
    </div>
    ${pager}
  `;
}

/** Returns a predicate for names, and the search field that controls it. */
export function useFilter(label) {
  const [text, setText] = useState("");
  const onInput = (event) => setText(event.currentTarget.value);
  const input = html`<input type="search" aria-label=${label} placeholder=${label} value=${text} onInput=${onInput} />`;
  return [(name) => name.toLowerCase().includes(text.toLowerCase()), input];
}

export function Dialog({ title, onClose, isWide, children }) {
  const element = useRef();
  const id = useId();
  useLayoutEffect(() => {
    const opener = document.activeElement;
    const dialog = element.current;
    dialog.showModal();
    return () => {
      dialog.close();
      opener?.focus();
    };
  }, []);
  return html`
    <dialog ref=${element} class=${isWide ? "wide" : ""} aria-labelledby=${id} onClose=${onClose}>
      <header>
        <h2 id=${id}>${title}</h2>
        <button type="button" class="plain" aria-label="Close" onClick=${onClose}>✕</button>
      </header>
      <div class="stack">${children}</div>
    </dialog>
  `;
}

/** Asks before it calls `perform`. With a `phrase`, the user must also type it. */
export function Confirmation({ title, verb, phrase, perform, onClose, children }) {
  const [typed, setTyped] = useState("");
  const action = useAction(async () => {
    await perform();
    onClose();
  });
  const isBlocked = action.isRunning || (phrase !== undefined && typed !== phrase);
  return html`
    <${Dialog} title=${title} onClose=${onClose}>
      <form class="stack" onSubmit=${action.run}>
        ${children}
        ${
          phrase !== undefined &&
          html`<${Field} label="Type the name to confirm">
          <input autocomplete="off" value=${typed} onInput=${(event) => setTyped(event.currentTarget.value)} />
        <//>`
        }
        <${ErrorNotice} error=${action.error} isChange />
        <div class="actions end">
          <button type="button" onClick=${onClose}>Cancel</button>
          <button class="danger" disabled=${isBlocked}>${verb}</button>
        </div>
      </form>
    <//>
  `;
}

/** A button that opens a `Confirmation`. */
export function ConfirmButton(properties) {
  const [isOpen, setOpen] = useState(false);
  return html`
    <button type="button" class="caution" onClick=${() => setOpen(true)}>${properties.verb}…</button>
    ${isOpen && html`<${Confirmation} ...${properties} onClose=${() => setOpen(false)} />`}
  `;
}
