// The client of the HTTP API. URLs are relative, so the console also works behind a proxy with a path prefix.

const AUTHORIZATION_KEY = "corelog.authorization";
const TIMEOUT_MS = 20_000;
/** A browser opens six connections to a host, and the rest of the page needs some. */
const CONCURRENT_REQUESTS = 3;

/** A failed request. `status` is 0 if there was no response. */
export class ApiError extends Error {
  constructor(status, problem) {
    super(problem.detail || problem.title);
    this.status = status;
    this.problem = problem;
  }
}

/** The `Authorization` header of this browser tab. */
export const credentials = {
  get: () => sessionStorage.getItem(AUTHORIZATION_KEY),
  set: (header) => sessionStorage.setItem(AUTHORIZATION_KEY, header),
  clear: () => sessionStorage.removeItem(AUTHORIZATION_KEY),
};

/** A template tag that percent-encodes names as path segments. */
export function path(strings, ...names) {
  // Browsers resolve dot segments even if they are encoded, so the request would go to another resource.
  if (names.some((name) => name === "." || name === "..")) {
    throw new ApiError(400, { title: 'A browser cannot address the names "." and "..". Use the command line.' });
  }
  return String.raw(strings, ...names.map(encodeURIComponent));
}

/** Parses JSON. Integers above 2^53, which offsets can be, become BigInt values. */
function parse(text) {
  if (!/[:,[]\d{16}/.test(text)) return JSON.parse(text);
  return JSON.parse(text, (_, value, context) =>
    value > Number.MAX_SAFE_INTEGER && /^\d+$/.test(context?.source) ? BigInt(context.source) : value,
  );
}

/** Like `JSON.stringify`, which rejects BigInt values. */
export function stringify(value) {
  if (typeof value === "bigint") return String(value);
  if (Array.isArray(value)) return `[${value.map(stringify)}]`;
  if (value === null || typeof value !== "object") return JSON.stringify(value);
  const fields = Object.entries(value).filter(([, field]) => field !== undefined);
  return `{${fields.map(([name, field]) => `${JSON.stringify(name)}:${stringify(field)}`)}}`;
}

/**
 * Sends a request and returns the response body as JSON, or in the `format` "blob".
 * Throws an `ApiError`, unless the status is successful or equals `acceptedStatus`.
 */
export async function request(method, url, options = {}) {
  const { query = {}, body, signal, format = "json", timeoutMs = TIMEOUT_MS, acceptedStatus, ifMatch } = options;
  const parameters = String(new URLSearchParams(Object.entries(query).filter(([, value]) => value != null)));
  // With this header, status 401 does not open the browser's own login dialog.
  const headers = { "x-requested-with": "corelog-console" };
  const authorization = options.authorization ?? credentials.get();
  if (authorization) headers.authorization = authorization;
  if (body) headers["content-type"] = "application/json";
  if (ifMatch) headers["if-match"] = ifMatch;
  if (format === "blob") headers.accept = "application/octet-stream";

  let response, text;
  try {
    response = await fetch(parameters ? `${url}?${parameters}` : url, {
      method,
      headers,
      body: body && stringify(body),
      cache: "no-store",
      signal: AbortSignal.any([AbortSignal.timeout(timeoutMs), signal].filter(Boolean)),
    });
    if (response.ok && format === "blob") return await response.blob();
    text = await response.text();
  } catch (error) {
    const isTimeout = error.name === "TimeoutError";
    throw new ApiError(0, {
      title: isTimeout ? `The broker did not respond within ${timeoutMs / 1000} s` : "The broker is unreachable",
    });
  }
  const isProblem = response.headers.get("content-type") === "application/problem+json";
  if (isProblem) throw new ApiError(response.status, parse(text));
  if (!response.ok && response.status !== acceptedStatus) {
    throw new ApiError(response.status, { title: `The request failed with status ${response.status}` });
  }
  return text && parse(text);
}

export const get = (url, options) => request("GET", url, options);
export const post = (url, body, options) => request("POST", url, { ...options, body });

let schemas;

/** The schemas of the OpenAPI document, by name. */
export async function getSchemas(signal) {
  schemas ??= (await get("v1/openapi.json", { signal })).components.schemas;
  return schemas;
}

/** Calls `load(name, signal)` for a few names at a time. Returns a map from each name to `{ data }` or `{ error }`. */
export async function loadEach(names, load, signal) {
  const results = new Map();
  const remaining = names.values();
  async function work() {
    for (const name of remaining) {
      signal.throwIfAborted();
      try {
        results.set(name, { data: await load(name, signal) });
      } catch (error) {
        results.set(name, { error });
      }
    }
  }
  await Promise.all(Array.from({ length: CONCURRENT_REQUESTS }, work));
  return results;
}

/** Returns the array `field` of all pages of a list. Topics and groups can be those of another `tenant`. */
export async function list(url, field, signal, tenant) {
  let items = [];
  let token = null;
  do {
    const page = await get(url, { query: { page_token: token, tenant }, signal });
    items = items.concat(page[field]);
    token = page.next_page_token;
  } while (token != null);
  return items;
}
