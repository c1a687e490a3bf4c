import { useEffect, useRef, useState } from "preact/hooks";

import { needsInvitation } from "../account/login";
import { recover } from "../account/password";
import { readCode } from "../account/recovery";
import { storedAccounts, useInTab } from "../account/stored";
import { BASE } from "../address";
import { enterWith, loginReason, start } from "../app";
import { call, refusal, trouble } from "../net/nodes";
import { Name } from "./text";

type Mode = "login" | "register" | "recover";

const TITLES = { login: "Log in", register: "Create an account", recover: "Set a new password" };

/** The form to log in, to create an account, or to set a new password with the recovery code. */
export function Login() {
  const [mode, setMode] = useState<Mode>("login");
  const [isBusy, setBusy] = useState(false);
  const [problem, setProblem] = useState("");
  const [asksForInvitation, setAsksForInvitation] = useState(false);
  const recoveredAccount = useRef<string | undefined>(undefined);
  // Find out whether the nodes admit this page, before anybody types.
  useEffect(() => void call((node, options) => node.describeApplication({}, options)).catch(() => {}), []);
  const submit = async (event: SubmitEvent) => {
    event.preventDefault();
    const form = new FormData(event.target as HTMLFormElement);
    const field = (name: string) => (form.get(name) as string | null) ?? "";
    let name = field("name").trim();
    const password = field("password");
    setBusy(true);
    try {
      if (mode === "recover") {
        const code = readCode(field("code"));
        if (!code) throw new Error("A recovery code has 25 letters and digits.");
        name = recoveredAccount.current = await recover(name, code, password);
        setMode("login"); // The code is used up, so a retry after a failed login must not send it again.
      }
      await enterWith(name, password, {
        isNew: mode === "register",
        invitation: field("invitation").trim(),
        staysLoggedIn: form.has("stays"),
        recoveredAccount: recoveredAccount.current,
      });
    } catch (error) {
      setProblem((error as Error).message);
      if (needsInvitation(error)) setAsksForInvitation(true);
      setBusy(false);
    }
  };
  const other = (to: Mode, text: string) => (
    <button type="button" class="link" id={to} onClick={() => (setMode(to), setProblem(""))}>
      {text}
    </button>
  );
  return (
    <main class="login">
      <form onSubmit={submit}>
        <img src={`${BASE}icon.svg`} alt="" width="56" height="56" />
        <h1>{TITLES[mode]}</h1>
        {storedAccounts().map((account) => (
          <button type="button" key={account} onClick={() => (useInTab(account), void start())}>
            Continue as <Name of={account} />
          </button>
        ))}
        {(problem || refusal.value || loginReason.value) && (
          <p class="error" role="alert">
            {problem || refusal.value || loginReason.value}
          </p>
        )}
        <label class="field">
          Name
          <input name="name" required autofocus autocomplete="username" autocapitalize="none" spellcheck={false} />
        </label>
        {mode === "recover" && (
          <label class="field">
            Recovery code
            <input name="code" required autocomplete="off" autocapitalize="characters" spellcheck={false} placeholder="XXXXX-XXXXX-XXXXX-XXXXX-XXXXX" />
          </label>
        )}
        <label class="field">
          {mode === "recover" ? "New password" : "Password"}
          <input name="password" type="password" required autocomplete={mode === "login" ? "current-password" : "new-password"} />
        </label>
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
        <button class="primary" disabled={isBusy}>
          {isBusy ? "One moment…" : TITLES[mode]}
        </button>
        {isBusy && trouble.value && <p class="hint">No server answers yet: {trouble.value}</p>}
        <p class="others">
          {mode === "login" ? other("register", "Create an account") : other("login", "Log in instead")}
          {mode !== "recover" && other("recover", "Forgot the password?")}
        </p>
      </form>
    </main>
  );
}
