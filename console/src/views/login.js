// Sign-in with a password or a token.

import { useEffect, useState } from "../../vendor/hooks.js";
import { credentials, get } from "../api.js";
import { ErrorNotice, Field, Notice, html } from "../components.js";
import { useAction, useForm } from "../state.js";

const base64 = (text) => btoa(String.fromCharCode(...new TextEncoder().encode(text)));

export function Login({ onLogin, onCancel }) {
  const [hasExpired] = useState(() => credentials.get() !== null);
  useEffect(() => credentials.clear(), []);
  const [form, bind] = useForm({ method: "password", user: "", password: "", token: "" });
  const login = useAction(async () => {
    const authorization =
      form.method === "token" ? `Bearer ${form.token.trim()}` : `Basic ${base64(`${form.user.trim()}:${form.password}`)}`;
    await get("v1/whoami", { authorization });
    onLogin(authorization);
  });
  return html`
    <main class="centered">
      <form class="card login stack" onSubmit=${login.run}>
        <h1 class="brand"><img src="console/icon.svg" alt="" />Sign in to corelog</h1>
        ${hasExpired && html`<${Notice} tone="warning">Your credentials are no longer valid.<//>`}
        ${
          !isSecureContext &&
          html`<${Notice} tone="bad">This connection is not encrypted. Others on the network can read what you enter.<//>`
        }
        <${Field} label="Method">
          <select ...${bind("method")}>
            <option value="password">User and password</option>
            <option value="token">Bearer token</option>
          </select>
        <//>
        ${
          form.method === "token"
            ? html`<${Field} label="Token">
              <input type="password" required pattern="[ -~]+" autocomplete="off" ...${bind("token")} />
            <//>`
            : html`
              <${Field} label="User"><input required autofocus autocomplete="username" ...${bind("user")} /><//>
              <${Field} label="Password">
                <input type="password" required autocomplete="current-password" ...${bind("password")} />
              <//>
            `
        }
        <${ErrorNotice} error=${login.error} />
        <button class="primary" disabled=${login.isRunning}>Sign in</button>
        ${onCancel && html`<button type="button" onClick=${onCancel}>Cancel</button>`}
      </form>
    </main>
  `;
}
