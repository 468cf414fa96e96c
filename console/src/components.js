// The elements that all views share. Preact inserts every value as text, never as markup.

import { useId, useLayoutEffect, useRef, useState } from "../vendor/hooks.js";
import htm from "../vendor/htm.js";
import { h } from "../vendor/preact.js";
import { loadEach } from "./api.js";
import * as format from "./format.js";
import { link, useAction, useKept, usePoll } from "./state.js";

export const html = htm.bind(h);

/** A name or other short text that a client chose. Spaces at its ends are marked, because they make it another name. */
export function Name({ value, length = 120 }) {
  const parts = format.clip(value, length).split(/(^[^\S\n]+|[^\S\n]+$)/);
  const marked = (part, index) => (index % 2 ? html`<span class="space" title="White space">${part}</span>` : part);
  return html`<bdi class="name">${parts.map(marked)}</bdi>`;
}

/** The name under which the API knows a topic of another `tenant`. */
export const qualified = (topic, tenant) => (tenant ? `${tenant}/${topic}` : topic);

export const TopicLink = ({ topic, tenant }) =>
  html`<a href=${link("topic", { topic: qualified(topic, tenant) })}><${Name} value=${topic} /></a>`;

/** `tone` is "good", "warning", "bad" or absent. */
export const Badge = ({ tone = "", children }) => html`<span class="badge ${tone}">${children}</span>`;

/** Whether the topic belongs to a mirror and rejects publishes. It requires permission to see the topic's settings. */
export const isMirrored = (topic) => "corelog.mirror.source" in topic.settings;

export const Notice = ({ tone = "", children }) =>
  html`<div class="notice ${tone}" role=${tone === "bad" ? "alert" : "status"}>${children}</div>`;

export const Empty = ({ children }) => html`<p class="empty">${children}</p>`;

export const Field = ({ label, children }) => html`<label class="field"><span>${label}</span>${children}</label>`;

/** A field for a key or other data. It is not trimmed, so its label points out spaces at the ends. */
export const ExactField = ({ label, ...input }) => html`
  <${Field} label=${html`${label}${input.value !== input.value.trim() && html` <b class="warning">has a space at an end</b>`}`}>
    <input aria-label=${label} spellcheck=${false} ...${input} />
  <//>
`;

/** A field whose value is for `parseInteger`. */
export const IntegerField = ({ label, ...input }) =>
  html`<${Field} label=${label}><input inputmode="numeric" size="10" autocomplete="off" ...${input} /><//>`;

export const Choice = ({ label, options, value, ...properties }) => html`
  <${Field} label=${label}>
    <select aria-label=${label} ...${properties}>
      ${options.map((option) => html`<option key=${option} value=${option} selected=${option === value}>${option}</option>`)}
    </select>
  <//>
`;

/** Opens a dialog about the `subject` of a table row. */
export const RowButton = ({ verb, subject, ...properties }) =>
  html`<button aria-label="${verb} ${subject}" ...${properties}>${verb}…</button>`;

export function Meter({ label, fraction, tone = "", isWide }) {
  if (!Number.isFinite(fraction)) return html`<span class="muted">unknown</span>`;
  return html`
    <span class="meter ${tone} ${isWide ? "wide" : ""}">
      <progress aria-label=${label} value=${Math.min(fraction, 1)}></progress>${Math.round(100 * fraction)}%
    </span>
  `;
}

export const Warnings = ({ items, limit = 3 }) =>
  items.length > 0 &&
  html`<${Notice} tone="warning">
    <ul>
      ${items.slice(0, limit).map((text) => html`<li>${format.clip(text, 1000)}</li>`)}
      ${items.length > limit && html`<li>${format.count(items.length - limit)} more</li>`}
    </ul>
  <//>`;

/** Replaces a page that the user has opened by its URL. `needs` is `[scope, operation]`. */
export const NotPermitted = ({ needs: [scope, operation] }) =>
  html`<${Notice} tone="warning"><strong>Not permitted:</strong> this page requires ${operation} on the ${scope}.<//>`;

export const Page = ({ title, parent, actions, children }) => html`
  <header class="page-header">
    <div>
      ${parent && html`<a class="parent" href=${link(parent.view, { tenant: parent.tenant })}>${parent.label}</a>`}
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

/**
 * The tabs that the user may open, and `children(component)` for the current one. `tabs` holds
 * `[id, label, component, needs]`, where `needs` are the optional arguments of `may`.
 */
export function PermittedTabs({ tabs, current, href, may, children }) {
  const permitted = tabs.filter(([, , , needs]) => !needs || may(...needs));
  const tab = tabs.find(([id]) => id === current) ?? tabs[0];
  const [id, , component, needs] = tab;
  return html`
    <${Tabs} tabs=${permitted} current=${id} href=${href} />
    ${permitted.includes(tab) ? children(component) : html`<${NotPermitted} needs=${needs} />`}
  `;
}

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

/** Returns the rows of the current page, the controls that select a page, and a function that does so. `name` is for `useKept`. */
export function usePages(rows, size, name) {
  const [selected, select] = useKept(name, 0);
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
  return [visible, last > 0 && controls, select];
}

export const textColumn = (heading, value, kind = "") => [
  heading,
  (row) => html`<${Name} value=${String(value(row) ?? "–")} />`,
  kind,
  value,
];

export const numberColumn = (heading, value, show = format.count) => [heading, (row) => show(value(row)), "number", value];

const collator = new Intl.Collator("en", { numeric: true });

/** Missing values come last in both directions. */
function sorted(rows, sortKey, isDescending) {
  function compare({ key: a }, { key: b }) {
    if (a == null || b == null) return (a == null) - (b == null);
    const order = typeof a === "string" ? collator.compare(a, b) : (a > b) - (a < b);
    return isDescending ? -order : order;
  }
  const entries = rows.map((row) => ({ row, key: sortKey(row) }));
  return entries.sort(compare).map(({ row }) => row);
}

/** Returns the element of a `Table`, its visible rows, and the heading by which it is sorted. */
function useTable({ columns: optionalColumns, rows, empty, pageSize = 50, rowKey, isInDialog }) {
  const columns = optionalColumns.filter(Boolean);
  const name = !isInDialog && columns.slice(0, 3).map(([heading]) => heading).join();
  const [order, setOrder] = useKept(name && `order of ${name}`, {});
  const [sortedBy, , , sortKey] = columns.find(([heading, , , key]) => key && heading === order.heading) ?? [];
  const ordered = sortKey ? sorted(rows, sortKey, order.isDescending) : rows;
  const [visible, pager, selectPage] = usePages(ordered, pageSize, name && `page of ${name}`);
  function header([heading, , kind, isSortable]) {
    const isCurrent = heading === sortedBy;
    const direction = order.isDescending ? "descending" : "ascending";
    function sort() {
      setOrder({ heading, isDescending: isCurrent ? !order.isDescending : kind === "number" });
      selectPage(0);
    }
    return html`
      <th scope="col" class=${kind} data-label=${heading} aria-sort=${isCurrent ? direction : null}>
        ${isSortable ? html`<button type="button" onClick=${sort}>${heading}</button>` : heading}
      </th>
    `;
  }
  const cells = (row) =>
    columns.map(([heading, cell, kind]) => html`<td class=${kind} data-label=${heading}>${cell(row)}</td>`);
  const table = html`
    <div class="table" tabindex="0">
      <table>
        <thead><tr>${columns.map(header)}</tr></thead>
        <tbody>${visible.map((row) => html`<tr key=${rowKey?.(row)}>${cells(row)}</tr>`)}</tbody>
      </table>
    </div>
    ${pager}
  `;
  return { element: rows.length > 0 ? table : html`<${Empty}>${empty}<//>`, visible, sortedBy };
}

/**
 * A paginated table. `columns` holds `[heading, cell(row), class, sortKey(row)]`, or false for an omitted column.
 * The user can sort by the columns that have a `sortKey`. The order and the page are kept, unless the table `isInDialog`.
 */
export const Table = (properties) => useTable(properties).element;

const DETAIL_PAGE_SIZE = 20;
/** The console describes at most this many resources for one table. */
export const DESCRIBED_MAX = 500;

/**
 * A table whose `detailColumns` show the result of `load(rowKey(row), signal)`. That takes one request per row, so it loads
 * only the visible rows, unless the user sorts by such a column.
 */
export function DetailTable({ columns, detailColumns, rows, rowKey, load, empty }) {
  const details = useRef(new Map());
  const detailOf = (row) => details.current.get(rowKey(row)) ?? {};
  function adapt([heading, cell, kind, sortKey]) {
    function show(row) {
      const { data, error } = detailOf(row);
      return data ? cell(data) : html`<span class="muted" title=${error?.message}>${error ? "unknown" : "…"}</span>`;
    }
    const key = (row) => detailOf(row).data && sortKey(detailOf(row).data);
    return [heading, show, kind, sortKey && rows.length <= DESCRIBED_MAX && key];
  }
  const all = [...columns, ...detailColumns.map(adapt)];
  const { element, visible, sortedBy } = useTable({ columns: all, rows, rowKey, empty, pageSize: DETAIL_PAGE_SIZE });
  const names = (detailColumns.some(([heading]) => heading === sortedBy) ? rows : visible).map(rowKey);
  async function refresh(signal) {
    const loaded = await loadEach(names, load, signal);
    if (!signal.aborted) details.current = loaded;
  }
  usePoll(refresh, names, 3_000);
  return element;
}

/** Returns a predicate for names, and the search field that controls it. */
export function useFilter(label) {
  const [text, setText] = useKept(label, "");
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
  // A dialog that another one has replaced also reports that it has closed.
  const dismiss = (event) => event.currentTarget.isConnected && onClose();
  return html`
    <dialog ref=${element} class=${isWide ? "wide" : ""} aria-labelledby=${id} onClose=${dismiss}>
      <header>
        <h2 id=${id}>${title}</h2>
        <button type="button" class="plain" aria-label="Close" onClick=${onClose}>✕</button>
      </header>
      <div class="stack">${children}</div>
    </dialog>
  `;
}

export const STAY_OPEN = Symbol("stay open");

/** The second click of a double click was aimed at whatever opened the dialog. */
const ignoreRepeatedClick = (event) => event.detail > 1 && event.preventDefault();

/** A form that calls `perform`, and closes if that succeeds with a result other than `STAY_OPEN`. */
export function FormDialog({ title, verb, perform, isDangerous, isBlocked, onClose, children }) {
  const action = useAction(async () => {
    if ((await perform()) !== STAY_OPEN) onClose();
  });
  return html`
    <${Dialog} title=${title} onClose=${onClose}>
      <form class="stack" onSubmit=${action.run}>
        ${children}
        <${ErrorNotice} error=${action.error} isChange />
        <div class="actions end">
          <button type="button" onClick=${onClose}>Cancel</button>
          <button class=${isDangerous ? "danger" : "primary"} disabled=${action.isRunning || isBlocked}
            onClick=${ignoreRepeatedClick}>${verb}</button>
        </div>
      </form>
    <//>
  `;
}

/** Enter in a field that selects or configures something is no answer to the question. */
const ignoreEnter = (event) => event.key === "Enter" && event.target.matches("input, select") && event.preventDefault();

/**
 * Asks before it calls `perform`. With a `phrase`, the user must also type it. `isDangerous` is false if nothing is lost or
 * stopped.
 */
export function Confirmation({ phrase, isDangerous = true, isBlocked, children, ...properties }) {
  const [typed, setTyped] = useState("");
  return html`
    <${FormDialog} ...${properties} isDangerous=${isDangerous} isBlocked=${isBlocked || (phrase !== undefined && typed !== phrase)}>
      <div class="stack" onKeyDown=${ignoreEnter}>${children}</div>
      ${
        phrase !== undefined &&
        html`<${Field} label="Type the name to confirm">
          <input autofocus autocomplete="off" placeholder=${phrase} value=${typed}
            onInput=${(event) => setTyped(event.currentTarget.value)} />
        <//>`
      }
    <//>
  `;
}

/**
 * A `Confirmation` that shows `lead` and then `children(result)` for the result of `preview(signal)`, and calls `perform(result)`.
 * It cannot be confirmed unless a result is shown, nor if `isPointless(result)`. It loads the preview again when `keys` change,
 * and after `perform` has failed.
 */
export function PreviewConfirmation({ preview, keys = [], isPointless, perform, lead, children, ...properties }) {
  const [round, setRound] = useState(0);
  const repeat = () => setRound((old) => old + 1);
  const poll = usePoll(preview, [keys, round], null);
  async function confirm() {
    try {
      return await perform(poll.data);
    } catch (error) {
      repeat();
      throw error;
    }
  }
  return html`
    <${Confirmation} ...${properties} perform=${confirm} isBlocked=${poll.data === undefined || isPointless?.(poll.data)}>
      ${lead}
      <${Loaded} poll=${poll}>${children}<//>
      ${poll.error && html`<div><button type="button" onClick=${repeat}>Try again</button></div>`}
    <//>
  `;
}

/** A button that opens `dialog`, which is a kind of `Confirmation`. */
export function ConfirmButton({ dialog, ...properties }) {
  const [isOpen, setOpen] = useState(false);
  const { verb, isDangerous = true } = properties;
  return html`
    <button type="button" class=${isDangerous ? "caution" : ""} onClick=${() => setOpen(true)}>${verb}…</button>
    ${isOpen && html`<${dialog} ...${properties} onClose=${() => setOpen(false)} />`}
  `;
}
