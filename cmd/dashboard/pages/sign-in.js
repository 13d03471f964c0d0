// Signing in, and making the first key.

import { leaveToSignIn, send, signIn } from "../api.js";
import { Brand, Failure, Field } from "../parts/basics.js";
import { useSubmit } from "../parts/dialog.js";
import { html, useEffect, useState } from "../preact.js";

export function SignIn({ reason }) {
  const { isBusy, problem, onSubmit } = useSubmit(({ key }) => signIn(key.trim()));
  const company = useSubmit(leaveToSignIn);
  useEffect(() => void (document.title = "Sign in · bifro-uring"), []);
  return html`
    <main class="sign-in">
      <form class="card" onSubmit=${onSubmit}>
        <${Brand} />
        <h1>Sign in</h1>
        ${reason && html`<p class="notice info">${reason}</p>`}
        ${
          document.documentElement.dataset.hasOidc === "true" &&
          html`<button class="primary" form="company">Sign in with your company's account</button>`
        }
        <${Failure} problem=${company.problem} />
        <${Field} label="API key">
          <input name="key" type="password" autocomplete="current-password" required autofocus />
        <//>
        <${Failure} problem=${problem} />
        <button class="primary" aria-disabled=${isBusy}>Sign in</button>
        <p class="muted">An admin can create a key with <code>bifroctl keys add NAME --role viewer</code>.</p>
      </form>
      <form id="company" hidden onSubmit=${company.onSubmit} />
    </main>
  `;
}

/**
 * The key shown here is the only way in from then on, so the page signs in with it and shows it until it is dismissed.
 */
export function FirstKey({ isNeeded }) {
  const [key, setKey] = useState("");
  const { problem, onSubmit } = useSubmit(async ({ name }) => {
    const made = await send("post", "/keys", { name, role: "admin" });
    setKey(made.key);
    await signIn(made.key);
  });
  if (!isNeeded && !key) return null;
  const offer = html`
    <form class="filters" onSubmit=${onSubmit}>
      <p>
        <b>No API key exists. The API accepts requests from this machine only, and every local user has full
        access.</b> Create a key here, or run <code>bifroctl keys add NAME --role admin</code>.
      </p>
      <${Field} label="Key name"><input name="name" defaultValue="admin" required /><//>
      <button class="primary">Create an admin key</button>
    </form>
  `;
  const made = html`
    <div class="filters">
      <p>
        <b>Save this key. It will not be shown again.</b> You need it to sign in: <code class="secret">${key}</code>
      </p>
      <button onClick=${() => setKey("")}>I have saved the key</button>
    </div>
  `;
  return html`
    <aside class="first-key notice info" aria-label="The first key" aria-live="polite">
      ${key ? made : offer}<${Failure} problem=${problem} />
    </aside>
  `;
}
