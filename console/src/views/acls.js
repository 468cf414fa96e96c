// The access rules of one tenant.

import { useState } from "../../vendor/hooks.js";
import { get, path } from "../api.js";
import { ChangeConfirmation, ChangeForm } from "../changes.js";
import {
  Badge,
  Card,
  Choice,
  Field,
  Loaded,
  Name,
  Page,
  Table,
  html,
  textColumn,
  useFilter,
} from "../components.js";
import { visible } from "../format.js";
import { useForm, usePoll } from "../state.js";
import { TenantSwitch } from "./users.js";

/** The operations that have an effect on each type of resource. */
const OPERATIONS = {
  topic: ["read", "write", "describe", "create", "delete", "alter", "describe_configs", "alter_configs", "all"],
  group: ["read", "describe", "delete", "describe_configs", "alter_configs", "all"],
  transactional_id: ["write", "describe", "all"],
  cluster: ["describe", "describe_configs", "create", "alter", "idempotent_write", "all"],
};
const CLUSTER = { resource: "kafka-cluster", pattern_type: "literal" };
const NEW_ACL = {
  user: "",
  permission: "allow",
  operation: "read",
  resource_type: "topic",
  pattern_type: "literal",
  resource: "",
  host: "*",
};

/** Refuses a resource that the broker would accept, but that matches nothing that the user can have meant. */
function checkResource({ resource, resource_type, pattern_type }) {
  const refuse = (problem) => {
    throw new Error(`The resource "${resource}" ${problem}`);
  };
  if (resource === "*" && pattern_type === "literal") return;
  if (resource.endsWith("*")) {
    refuse("is no wildcard. For a prefix, omit the * and choose the pattern prefixed. For all names, enter * with the pattern literal");
  }
  if (visible(resource) !== resource) refuse("has an invisible character. Type it again");
  if (resource_type === "topic" && /[^\w.-]/.test(resource)) {
    refuse("matches no topic. Enter one name or prefix, with characters from a-z A-Z 0-9 . _ -");
  }
}

function CreateAcl({ tenant, onChange, onClose }) {
  const [form, bind] = useForm(NEW_ACL);
  const operations = OPERATIONS[form.resource_type];
  const operation = operations.includes(form.operation) ? form.operation : operations[0];
  const isCluster = form.resource_type === "cluster";
  function change() {
    const trimmed = Object.fromEntries(Object.entries(form).map(([name, text]) => [name, text.trim()]));
    const acl = { ...trimmed, operation, ...(isCluster && CLUSTER) };
    checkResource(acl);
    return { method: "POST", url: path`v1/tenants/${tenant}/acls`, body: { acls: [acl] } };
  }
  return html`
    <${ChangeForm} title="Create an ACL in ${tenant}" verb="Create" change=${change} onChange=${onChange} onClose=${onClose}>
      <${Field} label="User"><input required autofocus placeholder="a name, or * for all" ...${bind("user")} /><//>
      <div class="fields even">
        <${Choice} label="Permission" options=${["allow", "deny"]} ...${bind("permission")} />
        <${Choice} label="Resource type" options=${Object.keys(OPERATIONS)} ...${bind("resource_type")} />
        <${Choice} label="Operation" options=${operations} ...${bind("operation")} value=${operation} />
      </div>
      ${
        !isCluster &&
        html`<div class="fields even">
          <${Field} label="Resource"><input required placeholder="a name, a prefix or *" ...${bind("resource")} /><//>
          <${Choice} label="Pattern" options=${["literal", "prefixed"]} ...${bind("pattern_type")} />
        </div>`
      }
      <${Field} label="Client IP address"><input required ...${bind("host")} /><//>
      <p class="muted">A consumer needs read on its topic and on its group. A producer needs write on its topic.</p>
    <//>
  `;
}

const DeleteAcl = ({ tenant, acl, onChange, onClose }) => html`
  <${ChangeConfirmation} title="Delete this ACL?" verb="Delete ACL" onChange=${onChange} onClose=${onClose}
    change=${() => ({ method: "POST", url: path`v1/tenants/${tenant}/acls:delete`, body: { filters: [acl] } })}>
    <p>
      It ${acl.permission === "allow" ? "allows" : "denies"} <strong><${Name} value=${acl.user} /></strong> the
      operation ${acl.operation} on the ${acl.resource_type}${acl.pattern_type === "prefixed" ? " prefix " : " "}
      <strong><${Name} value=${acl.resource} /></strong>.
    </p>
  <//>
`;

const permission = (acl) => html`<${Badge} tone=${acl.permission === "allow" ? "good" : "bad"}>${acl.permission}<//>`;

export function Acls({ parameters, identity, may }) {
  const tenant = parameters.tenant ?? identity.tenant;
  const poll = usePoll((signal) => get(path`v1/tenants/${tenant}/acls`, { signal }), [tenant], 5_000);
  const [matches, filter] = useFilter("Filter ACLs");
  const [opened, open] = useState(null);
  const mayChange = Boolean(poll.data) && may("tenant", "alter_acls");
  const deletion = (acl) =>
    html`<button class="caution" onClick=${() => open({ dialog: DeleteAcl, tenant, acl })}>Delete…</button>`;
  const columns = [
    textColumn("User", (acl) => acl.user),
    ["Permission", permission, "", (acl) => acl.permission],
    textColumn("Operation", (acl) => acl.operation),
    textColumn("Type", (acl) => acl.resource_type),
    textColumn("Resource", (acl) => acl.resource, "code"),
    textColumn("Pattern", (acl) => acl.pattern_type),
    textColumn("Host", (acl) => acl.host),
    mayChange && ["Actions", deletion, "number"],
  ];
  const table = ({ acls }) => html`
    <${Table} columns=${columns} rows=${acls.filter((acl) => matches(`${acl.user} ${acl.resource}`))}
      empty=${acls.length ? "No ACL matches the filter." : "The tenant has no ACLs."} />
  `;
  const creation = html`<button class="primary" onClick=${() => open({ dialog: CreateAcl, tenant })}>Create ACL</button>`;
  return html`
    <${Page} title="ACLs" actions=${mayChange && creation}>
      <${TenantSwitch} view="acls" tenant=${tenant} may=${may} />
      <${Card} title="Access rules" note="They apply to the role user. A deny overrides any allow." actions=${filter}>
        <${Loaded} poll=${poll}>${table}<//>
      <//>
      ${opened && html`<${opened.dialog} ...${opened} onChange=${poll.reload} onClose=${() => open(null)} />`}
    <//>
  `;
}
