// The frame of the console: the session, the navigation and the selection of a view.

import { useEffect, useErrorBoundary, useState } from "../vendor/hooks.js";
import { render } from "../vendor/preact.js";
import { credentials, get } from "./api.js";
import { Empty, ErrorNotice, Loaded, Name, NotPermitted, Notice, html } from "./components.js";
import { clock } from "./format.js";
import { loadPermissions } from "./permissions.js";
import { link, usePoll, useRoute } from "./state.js";
import { Acls } from "./views/acls.js";
import { Cluster } from "./views/cluster.js";
import { Group } from "./views/group.js";
import { DeadLetterGroups, Groups } from "./views/groups.js";
import { Login } from "./views/login.js";
import { Overview } from "./views/overview.js";
import { Reference } from "./views/reference.js";
import { Tenant, Tenants } from "./views/tenants.js";
import { Topic } from "./views/topic.js";
import { Topics } from "./views/topics.js";
import { Users } from "./views/users.js";

/**
 * A view with a `parent` shows one resource, and the parameter with the name of the view selects it.
 * `needs` is the permission without which a view is not offered.
 */
const VIEWS = [
  { id: "", label: "Overview", component: Overview },
  { id: "topics", label: "Topics", component: Topics },
  { id: "topic", parent: "topics", component: Topic },
  { id: "groups", label: "Groups", component: Groups },
  { id: "group", parent: "groups", component: Group },
  { id: "dead-letters", label: "Dead letters", component: DeadLetterGroups },
  { id: "cluster", label: "Cluster", component: Cluster, needs: ["cluster", "describe_cluster"] },
  { id: "tenants", label: "Tenants", component: Tenants, needs: ["tenant", "describe"] },
  { id: "tenant", parent: "tenants", component: Tenant },
  { id: "users", label: "Users", component: Users, needs: ["tenant", "describe_users"] },
  { id: "acls", label: "ACLs", component: Acls, needs: ["tenant", "describe_acls"] },
  { id: "api", label: "API reference", component: Reference },
];

/** Reloading also discards everything that the previous user has loaded. */
function changeCredentials(header) {
  if (header) credentials.set(header);
  else credentials.clear();
  location.reload();
}

async function loadSession(signal) {
  const options = { signal, timeoutMs: 8_000 };
  const identity = await get("v1/whoami", options);
  return { identity, may: await loadPermissions({}, options) };
}

const isPermitted = (view, may) => !view.needs || may(...view.needs);

function View({ view, parameters, identity, may }) {
  const [error] = useErrorBoundary((error) => console.error(error));
  if (error) return html`<${ErrorNotice} error=${error} />`;
  if (!view || (view.parent && !parameters[view.id])) return html`<${Empty}>This page does not exist.<//>`;
  if (!isPermitted(view, may)) return html`<${NotPermitted} needs=${view.needs} />`;
  return html`<${view.component} parameters=${parameters} identity=${identity} may=${may} />`;
}

/** Reports that this broker does not respond, with links to the others if the user may know them. */
function Outage({ session }) {
  const seesCluster = session.data.may("cluster", "describe_cluster");
  const cluster = usePoll((signal) => (seesCluster ? get("v1/cluster", { signal }) : null), [seesCluster], 30_000);
  if (session.error?.status !== 0) return null;
  const others = cluster.data?.brokers.filter((it) => it.http && it.http !== location.host && it.state !== "removed");
  const alternative = ({ id, http }) =>
    html` <a href="${location.protocol}//${http}/${location.hash}">broker ${id}</a>`;
  return html`
    <${Notice} tone="bad">
      <strong>This broker has not responded since ${clock(session.loadedAt)}.</strong> The console keeps trying.
      ${others?.length > 0 && html` Open it on:${others.map(alternative)}`}
    <//>
  `;
}

function Console() {
  const session = usePoll(loadSession, [], 3_000);
  const [isSigningIn, setSigningIn] = useState(false);
  const [id, parameters] = useRoute();
  const view = VIEWS.find((it) => it.id === id);
  const resource = view?.parent && parameters[id];
  useEffect(() => {
    document.title = [resource || view?.label, "corelog"].filter(Boolean).join(" · ");
    scrollTo(0, 0);
  }, [id, resource]);

  const isRejected = session.error?.status === 401;
  if (isRejected || isSigningIn) {
    const onCancel = isRejected ? null : () => setSigningIn(false);
    return html`<${Login} onLogin=${changeCredentials} onCancel=${onCancel} />`;
  }
  const { identity, may } = session.data ?? {};
  if (!identity) return html`<main class="centered"><${Loaded} poll=${session} /></main>`;

  const entry = (it) =>
    html`<a href=${link(it.id)} aria-current=${it.id === (view?.parent ?? id) ? "page" : null}>${it.label}</a>`;
  return html`
    <aside>
      <a class="brand" href=${link("")}><img src="console/icon.svg" alt="" />corelog</a>
      <nav aria-label="Main">${VIEWS.filter((it) => it.label && isPermitted(it, may)).map(entry)}</nav>
      <div class="session">
        <strong><${Name} value=${identity.user} /></strong>
        <span class="muted">${identity.role} in <${Name} value=${identity.tenant} /></span>
        ${
          credentials.get()
            ? html`<button onClick=${() => changeCredentials(null)}>Sign out</button>`
            : html`<button onClick=${() => setSigningIn(true)}>Sign in</button>`
        }
        <a class="muted" href="console/vendor/licenses.txt">Licenses</a>
      </div>
    </aside>
    <main class="stack">
      <${Outage} session=${session} />
      <${View} key=${`${id}/${parameters.tenant}/${resource}`} view=${view} parameters=${parameters} identity=${identity} may=${may} />
    </main>
  `;
}

render(html`<${Console} />`, document.body);
