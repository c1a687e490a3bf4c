import { useState } from "preact/hooks";

import type { Command } from "../api";
import { eventText, type PushedEvent } from "../requests/request";
import { useFollow } from "../view/load";
import { cut, when } from "../view/units";

const SHOWN_MAX = 50;
const TEXT_MAX = 500;

/** The events of topics, as subscribers get them. */
export function EventList() {
  const [topics, setTopics] = useState("");
  const [command, listen] = useState<Command>();
  const { outputs: events, notes, error } = useFollow<PushedEvent & { topic: string }>(command, SHOWN_MAX);
  return (
    <section aria-label="Events" class="panel">
      <h2>Events</h2>
      <form
        class="row"
        onSubmit={(event) => {
          event.preventDefault();
          listen(command ? undefined : ["listen", "--", ...topics.split(/[\s,]+/).filter(Boolean)]);
        }}
      >
        <input class="grows" required value={topics} placeholder="Topics, such as seats" aria-label="Topics" onInput={({ currentTarget }) => setTopics(currentTarget.value)} />
        <button type="submit">{command ? "Stop" : "Listen"}</button>
      </form>
      <div class="loaded">
        {command && error && <p class="error" role="alert">{error}</p>}
        {command && notes.map((note, place) => <p key={place} class="hint">{note}</p>)}
        {command && !error && events.length === 0 && <p class="hint">New events appear here.</p>}
        {events.length > 0 && (
          <ol class="json" aria-live="polite">
            {events.map(({ number, time, output }) => (
              <li key={number}>
                <time>{when(time)}</time> <span class="key">{output.topic}</span> {cut(eventText(output), TEXT_MAX)}
              </li>
            ))}
          </ol>
        )}
        {(events[0]?.number ?? 0) > SHOWN_MAX && <p class="hint">Only the last {SHOWN_MAX} events are shown.</p>}
      </div>
    </section>
  );
}
