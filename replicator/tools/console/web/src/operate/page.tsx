import { useState } from "preact/hooks";

import { download } from "../api";
import { describeBackup, problemsOf } from "../cluster/backups";
import { backups, cluster } from "../cluster/live";
import { propose } from "../view/command";
import { ListSection, More, useLimit } from "../view/list-section";
import { LIVE, LoadStatus, useOutput } from "../view/load";
import { count, when } from "../view/units";
import { Limits } from "./limits";
import { Members } from "./members";
import { Modules } from "./modules";
import { Timers } from "./timers";
import { Workflows } from "./workflows";

/** Everything that changes the cluster. Each button shows its command before it runs. */
export const OperatePage = () => (
  <main class="operate">
    <Modules />
    <Members />
    <Snapshots />
    <Users />
    <Limits />
    <Changes />
    <Workflows />
    <Timers />
  </main>
);

function Snapshots() {
  const save = () => {
    const name = `snapshot-${cluster.value?.committed ?? 0}-${Date.now()}.snap`;
    propose({ title: "Save a backup", command: ["snapshot", "save", name], text: "Saves the whole state and its modules to a file, which your browser then downloads.", done: () => download(name) });
  };
  return (
    <section aria-label="Backups" class="panel low">
      <h2>Backups</h2>
      <div class="loaded">
        {cluster.value?.nodes.some(({ status }) => status) && backups.value.length === 0 && <p>This cluster has no continuous backup. <code>replicator backup follow</code> makes one.</p>}
        {backups.value.length > 0 && (
          <ul class="list">
            {backups.value.map((store) => (
              <li key={store.name}>
                <div class="grows">
                  {store.name || "Continuous backup"} <small>{describeBackup(store)}</small>
                  {problemsOf(store).map((message) => <p key={message} class="error">{message}</p>)}
                </div>
              </li>
            ))}
          </ul>
        )}
      </div>
      <p class="hint">A saved snapshot has the whole state. <code>replicator snapshot restore</code> makes a new cluster of it.</p>
      <button type="button" onClick={save}>
        Save a backup…
      </button>
    </section>
  );
}

/** A request to another server, as `replicator fetches` lists it. */
interface Fetch {
  fetch_id: string;
  method: string;
  url: string;
  body: string;
  timer_call: string | null;
  failure: string;
}

function Users() {
  const [user, setUser] = useState("");
  const fetches = useOutput<{ fetches: Fetch[] }>(["fetches"], LIVE);
  const pending = fetches.value?.fetches ?? [];
  return (
    <section aria-label="Users and requests to other servers" class="panel low">
      <h2>Users</h2>
      <form
        class="row"
        onSubmit={(event) => {
          event.preventDefault();
          proposeLogout(user);
        }}
      >
        <input class="grows" required value={user} placeholder="User, such as openid:https://id.example#7" aria-label="User" onInput={({ currentTarget }) => setUser(currentTarget.value.trim())} />
        <button type="submit">Log out…</button>
      </form>
      {(pending.length > 0 || fetches.error) && (
        <div class="loaded">
          <h3>Requests to other servers without a response</h3>
          <LoadStatus load={fetches} />
          <ul class="list">
            {pending.map(({ fetch_id: id, method, url, body, timer_call: call, failure }) => (
              <li key={id}>
                <span class="grows">
                  {method} {url} <small>{[call, body, failure].filter(Boolean).join(" · ")}</small>
                </span>
                <button type="button" onClick={() => proposeGivingUp(id)}>
                  Give up…
                </button>
              </li>
            ))}
          </ul>
        </div>
      )}
    </section>
  );
}

const proposeLogout = (user: string) =>
  propose<{ ended: number }>({
    title: `Log ${user} out`,
    command: ["logout", "--", user],
    text: "Ends the logins that the user has made in browsers, to an account or with an OpenID Connect provider.",
    isDangerous: true,
    describeResult: ({ ended }) => (ended > 0 ? `Done. Ended logins: ${count(ended)}.` : "Nothing has changed: the user wasn't logged in."),
  });

const proposeGivingUp = (id: string) =>
  propose<{ fetches: { given_up: boolean }[] }>({
    title: "Give the request up",
    command: ["fetches", "--give-up", id],
    text: "The module gets an error as the response.",
    isDangerous: true,
    describeResult: ({ fetches }) => (fetches[0]?.given_up ? undefined : "Nothing has changed: the request has a response already."),
  });

interface Change {
  time_us: number;
  node_id: string;
  user: string;
  change: string;
}

/** Says why some or all of a node's changes are missing from the list of changes. */
interface Gap {
  node_id: string;
  message: string;
}

function Changes() {
  const load = useOutput<{ changes: Change[]; missing: Gap[] }>(["log", "changes"]);
  const { value } = load;
  const [limit, showMore] = useLimit(30);
  const newest = value?.changes.toReversed() ?? [];
  // Each kind has its own limit, so that requests in users' names don't hide the changes of the cluster.
  const isAsUser = ({ change }: Change) => /^send (a request as (?!operator:)|queries as )/.test(change);
  const shown = [...newest.filter((change) => !isAsUser(change)).slice(0, limit), ...newest.filter(isAsUser).slice(0, limit / 3)];
  return (
    <ListSection title="Who has changed the cluster" load={load}>
      <ul class="list">
        {newest.filter((change) => shown.includes(change)).map(({ time_us, node_id, user, change }, place) => (
          <li key={place}>
            <time>{when(time_us / 1_000)}</time>
            <span class="grows">
              {user ? `${user}, at ${node_id}: ` : `${node_id} `}
              {change}
            </span>
          </li>
        ))}
      </ul>
      <More omitted={newest.length - shown.length} showMore={showMore} />
      {value?.missing.map(({ node_id, message }, place) => (
        <p key={place} class="hint">
          {node_id}: {message}
        </p>
      ))}
    </ListSection>
  );
}
