import { signal } from "@preact/signals";
import { render } from "preact";

import { ClusterPage } from "./cluster/page";
import { watch } from "./cluster/live";
import { DataPage } from "./data/page";
import { LogsPage } from "./logs/page";
import { OperatePage } from "./operate/page";
import { RequestsPage } from "./requests/page";
import { ignoreRepeatedInput, OrphanedError } from "./view/action";
import { CommandDialog } from "./view/command";
import "./base.css";
import "./console.css";

const PAGES = {
  cluster: ["Cluster", ClusterPage],
  data: ["Data", DataPage],
  requests: ["Requests", RequestsPage],
  logs: ["Logs", LogsPage],
  operate: ["Operate", OperatePage],
} as const;

const pageInAddress = () => {
  const name = location.hash.slice(1);
  return name in PAGES ? (name as keyof typeof PAGES) : "cluster";
};
const shown = signal(pageInAddress());
addEventListener("hashchange", () => (shown.value = pageInAddress()));

function App() {
  const [, Page] = PAGES[shown.value];
  return (
    <>
      <nav aria-label="Console">
        <img src="./icon.svg" alt="replicator" width="30" height="30" />
        {Object.entries(PAGES).map(([name, [title]]) => (
          <a key={name} href={`#${name}`} aria-current={name === shown.value ? "page" : undefined}>
            {title}
          </a>
        ))}
      </nav>
      <OrphanedError />
      <Page />
      <CommandDialog />
    </>
  );
}

ignoreRepeatedInput();
render(<App />, document.getElementById("app")!);
void watch();
