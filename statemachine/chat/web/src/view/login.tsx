import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import { needsInvitation } from "../account/login";
import { recover } from "../account/password";
import { readCode } from "../account/recovery";
import { storedAccounts, useInTab } from "../account/stored";
import { BASE } from "../address";
import { enterWith, loginReason, start } from "../app";
import { call, refusal } from "../net/nodes";
import { submitting, useAction } from "./action";
import { NewPassword, newPassword, PasswordField } from "./password";
import { Name } from "./text";

type Mode = "login" | "register" | "recover";

const TITLES = { login: "Log in", register: "Create an account", recover: "Set a new password" };

/** The form to log in, to create an account, or to set a new password with the recovery code. */
export function Login() {
  const [mode, setMode] = useState<Mode>("login");
  const action = useAction("Logging in");
  const nameField = useRef<HTMLInputElement>(null);
  const [asksForInvitation, setAsksForInvitation] = useState(false);
  const recoveredAccount = useRef<string | undefined>(undefined);
  // Find out whether the nodes admit this page, before anybody types.
  useEffect(() => void call((node, options) => node.describeApplication({}, options)).catch(() => {}), []);
  // `autofocus` works only once in a document, so not after a logout.
  useLayoutEffect(() => nameField.current!.focus(), []);
  const submit = submitting(action, async (field) => {
    loginReason.value = "";
    let name = field("name").trim();
    const password = mode === "login" ? field("password") : newPassword(field);
    if (mode === "recover") {
      const code = readCode(field("code"));
      if (!code) throw new Error("A recovery code has 25 letters and digits.");
      name = recoveredAccount.current = await recover(name, code, password);
      setMode("login"); // The code is used up, so a retry after a failed login must not send it again.
    }
    const how = { isNew: mode === "register", invitation: field("invitation").trim(), staysLoggedIn: field("stays") === "on" };
    await enterWith(name, password, { ...how, recoveredAccount: recoveredAccount.current }).catch((error) => {
      if (needsInvitation(error)) setAsksForInvitation(true);
      throw error;
    });
  });
  const other = (to: Mode, text: string) => (
    <button type="button" class="link" id={to} disabled={action.isRunning} onClick={() => (setMode(to), action.reset())}>
      {text}
    </button>
  );
  return (
    <main class="login">
      <form onSubmit={submit}>
        <img src={`${BASE}icon.svg`} alt="" width="56" height="56" />
        <h1>{TITLES[mode]}</h1>
        {storedAccounts().map((account) => (
          <button type="button" key={account} disabled={action.isRunning} onClick={() => (useInTab(account), void start())}>
            Continue as <Name of={account} />
          </button>
        ))}
        {(refusal.value || loginReason.value) && (
          <p class="error" role="alert">
            {refusal.value || loginReason.value}
          </p>
        )}
        <label class="field">
          Name
          <input ref={nameField} name="name" required autocomplete="username" autocapitalize="none" spellcheck={false} />
        </label>
        {mode === "recover" && (
          <label class="field">
            Recovery code
            <input name="code" required autocomplete="off" autocapitalize="characters" spellcheck={false} placeholder="XXXXX-XXXXX-XXXXX-XXXXX-XXXXX" />
          </label>
        )}
        {mode === "login" ? <PasswordField label="Password" /> : <NewPassword key={mode} label={mode === "recover" ? "New password" : "Password"} />}
        {mode === "recover" && <p class="hint">A new password logs out all your other devices.</p>}
        {mode === "register" && asksForInvitation && (
          <label class="field">
            Invitation code
            <input name="invitation" required autocomplete="off" autocapitalize="characters" spellcheck={false} />
          </label>
        )}
        <label class="check">
          <input name="stays" type="checkbox" defaultChecked />
          Stay logged in on this device
        </label>
        <button class="primary" aria-disabled={action.isRunning}>
          {TITLES[mode]}
        </button>
        {action.status}
        <p class="others">
          {mode === "login" ? other("register", "Create an account") : other("login", "Log in instead")}
          {mode !== "recover" && other("recover", "Forgot the password?")}
        </p>
      </form>
    </main>
  );
}
