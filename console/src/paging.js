// Lists and actions whose pages the broker selects.

import { get, post } from "./api.js";
import { html } from "./components.js";
import { useKept, usePoll } from "./state.js";

const PAGE_SIZE = 20;
/** A filtered list can respond with few rows or none. One page of the console takes at most this many requests. */
const PAGE_REQUESTS_MAX = 6;

/**
 * @typedef {{ part: number, token?: string }} Position An index into the queries, and a page token of that query.
 * @typedef {{ url: string, field: string, queries: object[] }} Listing The rows in `field` of each query, one after the other.
 */

/**
 * @param {Listing} listing
 * @param {Position} start
 * @param {AbortSignal} signal
 */
async function loadPage({ url, field, queries }, start, signal) {
  const rows = [];
  let { part, token } = start;
  for (let requests = 0; requests < PAGE_REQUESTS_MAX && part < queries.length && rows.length < PAGE_SIZE; requests++) {
    const query = { ...queries[part], page_size: PAGE_SIZE - rows.length, page_token: token };
    const page = await get(url, { query, signal });
    rows.push(...page[field]);
    token = page.next_page_token ?? undefined;
    if (!token) part += 1;
  }
  return { rows, start, next: part < queries.length ? { part, token } : null };
}

/**
 * Polls `{ rows, start, next }` for the selected page, and again when `round` changes. Returns the poll and the controls that
 * select a page. The selection lasts as long as `name` stays the same.
 * @param {Listing} listing
 * @param {{ name: string, round: number, intervalMs: number }} options
 */
export function usePagedList(listing, { name, round, intervalMs }) {
  const [starts, setStarts] = useKept(name, []);
  const start = starts.at(-1) ?? { part: 0 };
  const load = (/** @type {AbortSignal} */ signal) => loadPage(listing, start, signal);
  const poll = usePoll(load, [listing, start], intervalMs, round);
  const next = poll.data?.next;
  const controls = html`
    <div class="pager">
      <span class="muted">Page ${starts.length + 1}</span>
      <button disabled=${starts.length === 0} onClick=${() => setStarts(starts.slice(0, -1))}>Previous</button>
      <button disabled=${!next} onClick=${() => setStarts([...starts, next])}>Next</button>
    </div>
  `;
  return [poll, (starts.length > 0 || Boolean(next)) && controls];
}

/**
 * Sorting one of several pages would suggest an order of the whole list.
 * @param {(unknown[] | false)[]} columns
 * @param {unknown} pager
 */
export const sortableUnlessPaged = (columns, pager) => (pager ? columns.map((column) => column && column.slice(0, 3)) : columns);

/**
 * Repeats a request with each `next_page_token` and the `scope` of the first response, and returns all responses.
 * @param {string} url
 * @param {{ scope?: object, [field: string]: unknown }} body
 * @param {AbortSignal} [signal]
 */
export async function postPages(url, body, signal) {
  /** @type {any[]} */
  const pages = [];
  do {
    pages.push(await post(url, { ...body, scope: body.scope ?? pages[0]?.scope, page_token: pages.at(-1)?.next_page_token }, { signal }));
  } while (pages.at(-1).next_page_token);
  return pages;
}
