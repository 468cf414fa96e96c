// Users, with their roles and passwords.

import { useState } from "../../vendor/hooks.js";
import { list, path } from "../api.js";
import { ChangeConfirmation, ChangeForm } from "../changes.js";
import {
  Card,
  Choice,
  Field,
  Loaded,
  Name,
  Notice,
  Page,
  RowButton,
  Table,
  html,
  textColumn,
  useFilter,
} from "../components.js";
import { link, useForm, usePoll } from "../state.js";

const ROLES = {
  user: "A user has only the rights that ACLs grant.",
  admin: "An admin may do everything in its tenant, except change quotas.",
  monitor: "A monitor sees health and metrics. It cannot read messages or change anything.",
  operator: "An operator administers the cluster and every tenant.",
};

/** The roles that the signed-in user may assign in `tenant`. It may change only the users who have one of them. */
const managedRoles = (may, tenant) =>
  may("cluster", "alter_tenants") && tenant === "default" ? Object.keys(ROLES) : ["user", "admin"];

/** A choice among all tenants, for operators. */
function TenantChoice(properties) {
  const tenants = usePoll((signal) => list("v1/tenants", "tenants", signal), [], 30_000).data;
  return html`<${Choice} label="Tenant" options=${tenants?.map(({ name }) => name) ?? [properties.value]} ...${properties} />`;
}

/** Lets an operator show `view` for another tenant. */
export function TenantSwitch({ view, tenant, may }) {
  const select = (event) => (location.hash = link(view, { tenant: event.currentTarget.value }));
  return may("cluster", "alter_tenants") && html`<div class="fields"><${TenantChoice} value=${tenant} onInput=${select} /></div>`;
}

const RoleChoice = (properties) => html`
  <${Choice} label="Role" ...${properties} />
  <p class="muted">${ROLES[properties.value]}</p>
`;

const PasswordFields = ({ bind, placeholder }) => html`
  <${Field} label="Password">
    <input type="password" autocomplete="new-password" placeholder=${placeholder} ...${bind("password")} />
  <//>
  <${Field} label="Repeat the password"><input type="password" autocomplete="new-password" ...${bind("repeated")} /><//>
`;

function passwordOf({ password, repeated }) {
  if (password !== repeated) throw new Error("The passwords differ");
  return password || undefined;
}

function CreateUser({ identity, may, onChange, onClose }) {
  const [form, bind] = useForm({ name: "", tenant: identity.tenant, role: "user", password: "", repeated: "" });
  const roles = managedRoles(may, form.tenant);
  const role = roles.includes(form.role) ? form.role : "user";
  const isOperator = may("cluster", "alter_tenants");
  function change() {
    return { method: "POST", url: "v1/users", body: { name: form.name.trim(), tenant: form.tenant, role, password: passwordOf(form) } };
  }
  return html`
    <${ChangeForm} title="Create a user" verb="Create" change=${change} onChange=${onChange} onClose=${onClose}>
      <${Field} label="Name"><input required autofocus autocomplete="off" ...${bind("name")} /><//>
      ${isOperator && html`<${TenantChoice} ...${bind("tenant")} />`}
      <${RoleChoice} options=${roles} ...${bind("role")} value=${role} />
      <${PasswordFields} bind=${bind} placeholder=${isOperator ? "none: the user needs a token or a certificate" : ""} />
    <//>
  `;
}

const OwnAccountNotice = ({ user, identity }) =>
  user.name === identity.user && html`<${Notice} tone="warning">You are signed in as this user.<//>`;

function ChangeUser({ user, identity, may, onChange, onClose }) {
  const [form, bind] = useForm({ role: user.role, password: "", repeated: "" });
  const [keeps, setKeeps] = useState(false);
  const [drops, setDrops] = useState(false);
  function change() {
    const role = form.role === user.role ? undefined : form.role;
    const password = passwordOf(form);
    const old_password = password && keeps ? "keep" : drops ? "drop" : undefined;
    if (!role && !password && !old_password) return null;
    return { method: "PATCH", url: path`v1/users/${user.name}`, body: { role, password, old_password } };
  }
  return html`
    <${ChangeForm} title=${html`Change <${Name} value=${user.name} />`} verb="Save" change=${change} onChange=${onChange} onClose=${onClose}>
      <${OwnAccountNotice} user=${user} identity=${identity} />
      <${RoleChoice} options=${managedRoles(may, user.tenant)} ...${bind("role")} />
      <${PasswordFields} bind=${bind} placeholder="unchanged" />
      ${
        form.password && user.mechanisms.length > 0
          ? html`<label class="check">
              <input type="checkbox" checked=${keeps} onChange=${() => setKeeps(!keeps)} />Keep the current password too
            </label>`
          : user.has_old_password &&
            html`<label class="check">
              <input type="checkbox" checked=${drops} onChange=${() => setDrops(!drops)} />Revoke the old password
            </label>`
      }
      <p class="muted">Revoking or replacing a password ends its sessions.</p>
    <//>
  `;
}

const DeleteUser = ({ user, identity, onChange, onClose }) => html`
  <${ChangeConfirmation} title="Delete this user?" verb="Delete user" onChange=${onChange} onClose=${onClose}
    change=${() => ({ method: "DELETE", url: path`v1/users/${user.name}` })}>
    <${OwnAccountNotice} user=${user} identity=${identity} />
    <p>This deletes <strong><${Name} value=${user.name} /></strong> with its ACLs, and ends its sessions.</p>
  <//>
`;

export function Users({ identity, may }) {
  const poll = usePoll((signal) => list("v1/users", "users", signal), [], 5_000);
  const [matches, filter] = useFilter("Filter users");
  const [opened, open] = useState(null);
  const mayChange = may("tenant", "alter_users");
  const actions = (user) =>
    managedRoles(may, user.tenant).includes(user.role) &&
    html`<div class="actions end nowrap">
      <${RowButton} verb="Change" subject=${user.name} onClick=${() => open({ dialog: ChangeUser, user })} />
      <${RowButton} verb="Delete" subject=${user.name} class="caution" onClick=${() => open({ dialog: DeleteUser, user })} />
    </div>`;
  const columns = [
    textColumn("User", (user) => user.name),
    textColumn("Tenant", (user) => user.tenant),
    textColumn("Role", (user) => user.role),
    textColumn("Password", (user) => (user.has_old_password ? "set, old one kept" : user.mechanisms.length > 0 ? "set" : "none")),
    mayChange && ["Actions", actions, "number"],
  ];
  const table = (users) => html`
    <${Table} columns=${columns} rows=${users.filter((user) => matches(`${user.name} ${user.tenant}`))}
      rowKey=${(user) => user.name} empty=${users.length ? "No user matches the filter." : "There are no users."} />
  `;
  const creation = html`<button class="primary" onClick=${() => open({ dialog: CreateUser })}>Create user</button>`;
  return html`
    <${Page} title="Users" actions=${mayChange && creation}>
      <${Card} title=${may("cluster", "alter_tenants") ? "All tenants" : `Tenant ${identity.tenant}`} actions=${filter}>
        <${Loaded} poll=${poll}>${table}<//>
      <//>
      ${
        opened &&
        html`<${opened.dialog} user=${opened.user} identity=${identity} may=${may} onChange=${poll.reload}
          onClose=${() => open(null)} />`
      }
    <//>
  `;
}
