// The writes of the last two minutes, with marks where something has happened.

import { count, rounded, when } from "../view/units";
import { events, rates, SHOWN_MS } from "./live";
import { scaleOf } from "./rates";

/** The least time that is shown. The chart of a page that was just opened isn't nearly empty. */
const SHOWN_MIN_MS = 30_000;

const EVENTS_SHOWN = 8;

const [WIDTH, HEIGHT] = [1_000, 90];

/** `note` explains the present rate. */
export function Timeline({ note }: { note: string }) {
  const shown = rates.value;
  const now = shown.at(-1)?.time ?? Date.now();
  const shownMs = Math.min(SHOWN_MS, Math.max(SHOWN_MIN_MS, now - (shown[0]?.time ?? now)));
  const most = scaleOf(shown);
  const x = (time: number) => WIDTH * (1 - (now - time) / shownMs);
  const y = (rate: number) => HEIGHT - (rate / most) * (HEIGHT - 2);
  const line = shown.map(({ time, perSecond }) => `${x(time).toFixed(1)} ${y(perSecond).toFixed(1)}`).join("L");
  const marks = events.value.filter(({ time }) => now - time < shownMs);
  const current = shown.at(-1)?.perSecond ?? 0;
  return (
    <figure class="timeline">
      <figcaption>
        Writes per second <small>up to {count(most)}</small>
      </figcaption>
      <svg viewBox={`0 0 ${WIDTH} ${HEIGHT}`} preserveAspectRatio="none" role="img" aria-label={`${rounded(current)} writes per second now`}>
        {line && <path class="area" d={`M${x(shown[0]!.time)} ${HEIGHT}L${line}L${x(now)} ${HEIGHT}Z`} />}
        {line && <path class="curve" d={`M${line}`} />}
        {marks.map(({ time, text, isBad }) => (
          <path key={`${time}${text}`} class={isBad ? "mark bad" : "mark"} d={`M${x(time)} 0V${HEIGHT}`}>
            <title>{`${when(time)} ${text}`}</title>
          </path>
        ))}
      </svg>
      {note && <p class="hint">{note}</p>}
    </figure>
  );
}

export function Events() {
  return (
    <section class="events" aria-label="What has happened">
      <h2>What has happened</h2>
      <ol aria-live="polite">
        {events.value.slice(0, EVENTS_SHOWN).map(({ time, text, isBad }) => (
          <li key={`${time}${text}`} class={isBad ? "bad" : ""}>
            <time>{when(time)}</time> {text}
          </li>
        ))}
      </ol>
      {events.value.length === 0 && <p class="hint">Nothing since you opened this page.</p>}
    </section>
  );
}
