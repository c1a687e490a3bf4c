import { useState } from "preact/hooks";

import { eventText, type PushedEvent } from "../requests/request";
import { useStream } from "../view/answer";
import { cut, when } from "../view/units";

const SHOWN_MAX = 50;
const TEXT_MAX = 500;

/** The events of topics, as subscribers get them. */
export function EventList() {
  const [topics, setTopics] = useState("");
  const [events, setEvents] = useState<{ number: number; time: number; event: PushedEvent & { topic: string } }[]>([]);
  const [failure, setFailure] = useState("");
  const stream = useStream();
  const listen = () => {
    setFailure("");
    const take = (output: unknown) => {
      const event = output as PushedEvent & { topic: string };
      setEvents((events) => [{ number: (events[0]?.number ?? 0) + 1, time: Date.now(), event }, ...events].slice(0, SHOWN_MAX));
    };
    stream.start(["listen", ...topics.split(/[\s,]+/).filter(Boolean)], take).catch((error: Error) => setFailure(error.message));
  };
  return (
    <>
      <h2>Events</h2>
      <form
        class="row"
        onSubmit={(event) => {
          event.preventDefault();
          if (stream.isRunning) stream.stop();
          else listen();
        }}
      >
        <input class="grows" required value={topics} placeholder="Topics, such as seats" aria-label="Topics" onInput={({ currentTarget }) => setTopics(currentTarget.value)} />
        <button type="submit">{stream.isRunning ? "Stop" : "Listen"}</button>
      </form>
      {failure && <p class="error">{failure}</p>}
      {stream.isRunning && events.length === 0 && <p class="hint">New events appear here.</p>}
      {events.length > 0 && (
        <ol class="json" aria-live="polite">
          {events.map(({ number, time, event }) => (
            <li key={number}>
              <time>{when(time)}</time> <span class="key">{event.topic}</span> {cut(eventText(event), TEXT_MAX)}
            </li>
          ))}
        </ol>
      )}
    </>
  );
}
