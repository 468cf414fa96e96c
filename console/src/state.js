// Hooks that load data, run actions and hold form values.

import { useEffect, useState } from "../vendor/hooks.js";

const INTERVAL_MS = 2_000;
const BACKOFF_MS_MAX = 30_000;

/** Repeating a denied request would only fill the broker's audit log. */
export const isDenied = (error) => error?.status === 401 || error?.status === 403;

/**
 * Calls `load(signal)` whenever `keys` change, and then repeatedly while the tab is visible, unless `intervalMs` is null.
 * Returns `{ data, loadedAt, error, failedAt, reload }`. After a transient error, `data` is the last successful result.
 * A change of `changes` has the effect of `reload`.
 */
export function usePoll(load, keys, intervalMs = INTERVAL_MS, changes = 0) {
  const id = JSON.stringify(keys);
  const [state, setState] = useState({});
  const [round, setRound] = useState(0);

  useEffect(() => {
    const controller = new AbortController();
    let timer;
    const schedule = (delayMs) => {
      if (intervalMs !== null) timer = setTimeout(() => (document.hidden ? schedule(500) : run()), delayMs);
    };
    async function run() {
      const startedAt = performance.now();
      try {
        const data = await load(controller.signal);
        if (controller.signal.aborted) return;
        setState({ id, data, loadedAt: Date.now() });
        // An expensive request, such as for a topic with thousands of partitions, is repeated less often.
        schedule(Math.max(intervalMs, Math.min(BACKOFF_MS_MAX, 5 * (performance.now() - startedAt))));
      } catch (error) {
        if (controller.signal.aborted) return;
        const isObsolete = isDenied(error) || error.status === 404;
        setState((old) => (old.id === id && !isObsolete ? { ...old, error, failedAt: Date.now() } : { id, error }));
        if (!isDenied(error)) schedule(intervalMs);
      }
    }
    run();
    return () => {
      controller.abort();
      clearTimeout(timer);
    };
  }, [id, round, changes]);

  return { ...(state.id === id && state), reload: () => setRound((old) => old + 1) };
}

/** Returns `{ run, reset, isRunning, result, error }` for a request that the user starts. */
export function useAction(perform) {
  const [state, setState] = useState({});
  async function run(event) {
    event?.preventDefault();
    if (state.isRunning) return;
    const running = { isRunning: true };
    setState(running);
    // A reset discards the outcome of a request in flight.
    const finish = (outcome) => setState((current) => (current === running ? outcome : current));
    try {
      finish({ result: await perform() });
    } catch (error) {
      finish({ error });
    }
  }
  return { ...state, run, reset: () => setState({}) };
}

/** The values of `useKept` in the current entry of the browser's history. */
let kept = history.state ?? {};
addEventListener("popstate", () => (kept = history.state ?? {}));

/**
 * Like `useState`, for a selection that the page has again after a reload, or when the user returns to it. `name` is unique
 * on the page. Without one, nothing is kept. What a link should carry belongs in the URL instead.
 */
export function useKept(name, initial) {
  const [local, setLocal] = useState(initial);
  const [, render] = useState();
  function keep(next) {
    kept = { ...kept, [name]: typeof next === "function" ? next(kept[name] ?? initial) : next };
    render(kept);
    history.replaceState(kept, "");
  }
  return name ? [kept[name] ?? initial, keep] : [local, setLocal];
}

/** Returns the values of a form, and a function that returns the properties of the input for a name. `keptAs` is for `useKept`. */
export function useForm(initial, { onChange, keptAs } = {}) {
  const [values, setValues] = useKept(keptAs, initial);
  const bind = (name) => ({
    value: values[name],
    onInput: ({ currentTarget: { value } }) => {
      setValues((old) => ({ ...old, [name]: value }));
      onChange?.();
    },
  });
  return [values, bind];
}

/** The URL of a view. Names are query parameters of the fragment, so any name is safe. */
export function link(view, parameters = {}) {
  const query = new URLSearchParams(Object.entries(parameters).filter(([, value]) => value != null));
  return `#/${view}?${query}`.replace(/\?$/, "");
}

/** The `tenant` of a route or a finding, unless it is the user's own. Only operators and monitors can see another. */
export const otherTenant = ({ tenant }, identity) => (tenant && tenant !== identity.tenant ? tenant : undefined);

/** Returns the current view and its parameters. */
export function useRoute() {
  const [hash, setHash] = useState(location.hash);
  useEffect(() => {
    const update = () => setHash(location.hash);
    addEventListener("hashchange", update);
    update();
    return () => removeEventListener("hashchange", update);
  }, []);
  const [view, query] = hash.slice(2).split("?");
  return [view, Object.fromEntries(new URLSearchParams(query))];
}
