import { useState } from "preact/hooks";

import { when } from "../view/units";
import { latest, type Values } from "./metrics";

export interface ChartProps {
  title: string;
  times: number[];
  lines: { name: string; values: Values }[];
  format: (value: number) => string;
  /** The least height of the chart, so that small changes look small. */
  atLeast?: number;
}

const [WIDTH, HEIGHT] = [300, 64];

/** A small chart of the last hour. The legend shows the values under the pointer, or else the latest ones. */
export function Chart({ title, times, lines, format, atLeast = 0 }: ChartProps) {
  const [at, setAt] = useState<number>();
  const drawn = lines.filter(({ values }) => latest(values) !== null);
  const most = drawn.reduce((most, { values }) => values.reduce<number>((a, b) => Math.max(a, b ?? 0), most), atLeast) || 1;
  const x = (place: number) => (times.length > 1 ? (place / (times.length - 1)) * WIDTH : WIDTH);
  const legend = drawn.map(({ name, values }) => ({ name, value: at === undefined ? latest(values) : values[at] ?? null }));
  return (
    <figure class="chart">
      <figcaption>
        {title}
        {at !== undefined && times[at] !== undefined && <time>{when(times[at])}</time>}
      </figcaption>
      <svg
        viewBox={`0 0 ${WIDTH} ${HEIGHT}`}
        preserveAspectRatio="none"
        aria-hidden="true"
        onPointerMove={({ currentTarget, offsetX }) => setAt(Math.round((offsetX / currentTarget.clientWidth) * (times.length - 1)))}
        onPointerLeave={() => setAt(undefined)}
      >
        <path class="base" d={`M0 ${HEIGHT}H${WIDTH}`} />
        {drawn.map(({ name, values }, place) => (
          <path key={name} class={`series-${place}`} d={pathOf(values, x, (value) => HEIGHT - 1 - (value / most) * (HEIGHT - 5))} />
        ))}
        {at !== undefined && <path class="cursor" d={`M${x(at)} 0V${HEIGHT}`} />}
      </svg>
      <p class="legend">
        {legend.map(({ name, value }, place) => (
          <span key={name} class={`series-${place}`}>
            {name} <b>{value === null ? "–" : format(value)}</b>
          </span>
        ))}
        {drawn.length === 0 && <span>no values yet</span>}
      </p>
    </figure>
  );
}

/** A line with gaps where values are missing. A single value is a dot. */
function pathOf(values: Values, x: (place: number) => number, y: (value: number) => number) {
  let isDrawing = false;
  return values
    .map((value, place) => {
      const command = isDrawing ? "L" : "M";
      isDrawing = value !== null;
      return value === null ? "" : `${command}${x(place).toFixed(1)} ${y(value).toFixed(1)}${command === "M" ? "h0" : ""}`;
    })
    .join("");
}
