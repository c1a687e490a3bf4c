import { advise } from "./advice";
import type { Agreement } from "./agreement";
import { adviseOnBackups } from "./backups";
import { backups } from "./live";

/** What needs attention, and what to do about it. */
export function Troubles({ now }: { now: Agreement }) {
  const advice = [...advise(now), ...adviseOnBackups(backups.value)];
  return (
    <section class={advice.some(({ isAlarm }) => isAlarm) ? "advice troubles" : "advice"} aria-label="What to do">
      <h2>What to do</h2>
      {advice.length === 0 && <p class="hint">{now.service === "works" ? "Nothing." : "Nothing yet. Most troubles pass within seconds."}</p>}
      {advice.map(({ title, text, reports }) => (
        <div key={title}>
          <h3>{title}</h3>
          {text && <p>{text.split("`").map((part, place) => (place % 2 === 1 ? <code>{part}</code> : part))}</p>}
          {reports.map((report) => <blockquote key={report}>{report}</blockquote>)}
        </div>
      ))}
    </section>
  );
}
