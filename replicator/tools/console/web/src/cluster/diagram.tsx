// The nodes as they are connected, with the writes that flow between them.

import { signal } from "@preact/signals";
import type { RefObject } from "preact";
import { useEffect, useLayoutEffect, useRef, useState } from "preact/hooks";

import { ActionStatus } from "../view/action";
import { bytes, count } from "../view/units";
import { type AgreedNode, type Agreement, isCut, isDown, LONE_PRIMARY, nodeOf, takesPart, takesWrites } from "./agreement";
import { Details } from "./details";
import { useFaultAction } from "./faults";
import { type Box, CLIENTS, layOut } from "./layout";
import { faults, rates } from "./live";
import { describePlacement } from "./placement";
import { averageRate } from "./rates";

/** The node whose details are shown. */
const selected = signal<string>();

const [CARD_HEIGHT, CARD_HEIGHT_WITH_BUTTONS] = [74, 100];
/** Up to this many writes per second, dots move along the lines. More writes are a solid line, which needs no drawing. */
const DOTS_MAX = 5_000;
/** Milliseconds between two pictures of the dots, and by how many pixels they move. */
const [DOTS_PERIOD_MS, DOTS_STEP] = [80, 2];
const DOTS_DISTANCE = 20;
const DETAILS_WIDTH = 440;
/** A successor that hasn't answered for this time, beyond the usual delay, holds up the writes of a chain. */
const SILENT_MS = 300;

export function Diagram({ now }: { now: Agreement }) {
  const frame = useRef<HTMLDivElement>(null);
  const [width, setWidth] = useState(0);
  useLayoutEffect(() => {
    const observer = new ResizeObserver(([entry]) => setWidth(entry!.target.clientWidth));
    observer.observe(frame.current!);
    // A tab in the background draws nothing, so its observer stays silent.
    setWidth(frame.current!.clientWidth);
    return () => observer.disconnect();
  }, []);
  const layout = layOut(now, width, faults.value ? CARD_HEIGHT_WITH_BUTTONS : CARD_HEIGHT);
  const rate = takesWrites(now) ? averageRate(rates.value) : 0;
  const flow = rate > DOTS_MAX ? "flow" : "flow dots";
  useMovingDots(frame, rate > 0 && rate <= DOTS_MAX);
  const isLinked = (name: string) => {
    const node = nodeOf(now, name);
    return name === CLIENTS || (node !== undefined && !isDown(node) && !isCut(node));
  };
  const opened = layout.boxes.get(selected.value ?? "?");
  const clients = layout.boxes.get(CLIENTS)!;
  return (
    <div class="diagram" ref={frame} style={{ height: `${layout.height}px` }}>
      {width > 0 && (
        <>
          <svg width={width} height={layout.height} aria-hidden="true">
            <marker id="arrow" class="line" viewBox="0 0 8 8" refX="8" refY="4" markerWidth="8" markerHeight="8" markerUnits="userSpaceOnUse" orient="auto">
              <path class="arrow" d="M0 0L8 4L0 8Z" />
            </marker>
            {layout.lines.map(({ from, to, path }) => {
              const works = isLinked(from) && isLinked(to);
              const state = !works ? "broken" : isAwaited(now, to) ? "awaited" : "";
              return (
                <g key={`${from}→${to}`} class={`line ${state}`}>
                  <path d={path} marker-end="url(#arrow)" />
                  {works && rate > 0 && <path class={flow} d={path} />}
                </g>
              );
            })}
          </svg>
          <div class="clients" style={place(clients)}>
            <strong>{count(rate)}</strong>
            <small>writes/s</small>
          </div>
          <ul aria-label="Nodes, in the order in which writes reach them">
            {[...now.replicas, ...now.witnesses, ...now.others].map((name) => (
              <Card key={name} node={nodeOf(now, name) ?? unknown(name)} now={now} style={place(layout.boxes.get(name)!)} />
            ))}
          </ul>
          {opened && <Details key={selected.value} node={nodeOf(now, selected.value) ?? unknown(selected.value!)} style={below(opened, width)} close={() => (selected.value = undefined)} />}
        </>
      )}
    </div>
  );
}

/** Moves the dots. An animation in CSS would draw them sixty times a second, which takes a fifth of a core. */
function useMovingDots(frame: RefObject<HTMLElement | null>, isMoving: boolean) {
  useEffect(() => {
    if (!isMoving || matchMedia("(prefers-reduced-motion: reduce)").matches) return;
    let offset = 0;
    const timer = setInterval(() => {
      offset = (offset + DOTS_STEP) % DOTS_DISTANCE;
      for (const line of frame.current?.querySelectorAll<SVGPathElement>(".dots") ?? []) line.style.strokeDashoffset = String(-offset);
    }, DOTS_PERIOD_MS);
    return () => clearInterval(timer);
  }, [isMoving]);
}

const place = ({ x, y, width, height }: Box) => ({
  transform: `translate(${Math.round(x)}px, ${Math.round(y)}px)`,
  width: `${Math.round(width)}px`,
  height: `${Math.round(height)}px`,
});

/** Places the details of a node right below its card, within a diagram of this width. */
function below(card: Box, width: number) {
  const wide = Math.min(width, DETAILS_WIDTH);
  const left = Math.max(0, Math.min(width - wide, card.x + (card.width - wide) / 2));
  return { top: `${card.y + card.height + 6}px`, left: `${left}px`, width: `${wide}px` };
}

/** A member that has no client address yet, so that nobody can ask it. */
const unknown = (name: string): AgreedNode => ({ name, condition: "unreachable", since: 0, message: "Its address isn't known." });

/** Whether the writes of a chain wait for this node. */
const isAwaited = ({ nodes, epoch, delayMs }: Agreement, name: string) =>
  nodes.some(({ status }) => {
    const link = status?.epoch === epoch ? status.chain?.link : undefined;
    return link?.node_id === name && link.silent_ms >= SILENT_MS + delayMs;
  });

function Card({ node, now, style }: { node: AgreedNode; now: Agreement; style: Record<string, string> }) {
  const { name, condition } = node;
  const faulty = faults.value?.nodes[name];
  const [action, setFault] = useFaultAction();
  const handicaps = [faulty?.delay_ms && `${faulty.delay_ms} ms slower`, faulty?.clock_ahead_s && "wrong clock"].filter(Boolean).join(", ");
  const notes = [describePlacement(node), (takesPart(node) && handicaps) || progressOf(node, now)];
  const tone = condition === "primary" || condition === LONE_PRIMARY ? "primary" : takesPart(node) ? "" : isDown(node) || isCut(node) ? "dead" : "waiting";
  return (
    <li class={`node ${tone}`} style={style} aria-busy={action.isRunning}>
      <button type="button" class="face" aria-expanded={selected.value === name} onClick={() => (selected.value = selected.value === name ? undefined : name)}>
        <strong>{name}</strong> <span class="role">{roleOf(node, now)}</span>
        <small>{notes.filter(Boolean).join(", ")}</small>
      </button>
      {faulty && (
        <div class="breakers">
          <button type="button" class={condition === "primary" ? "danger" : ""} disabled={action.isRunning} onClick={() => setFault({ node: name, kill: !faulty.is_dead })}>
            {faulty.is_dead ? "Start" : "Kill"}<span class="unseen"> {name}</span>
          </button>
          {faults.value?.has_proxies && (
            <button type="button" disabled={faulty.is_dead || action.isRunning} aria-pressed={faulty.is_disconnected} onClick={() => setFault({ node: name, disconnect: !faulty.is_disconnected })}>
              {faulty.is_disconnected ? "Connect" : "Disconnect"}<span class="unseen"> {name}</span>
            </button>
          )}
        </div>
      )}
      {action.error && <ActionStatus action={action} />}
    </li>
  );
}

const ROLES: Record<string, string> = { unreachable: "no response", disconnected: "cut off", learner: "catching up", refused: "removed" };

function roleOf({ name, condition }: AgreedNode, { isChain, replicas }: Agreement) {
  if (condition === "follower" && isChain) return replicas.at(-1) === name ? "tail" : "replica";
  return ROLES[condition] ?? condition;
}

/** How far the node is: a running image transfer, entries that it lacks, or its last entry. */
function progressOf(node: AgreedNode, now: Agreement) {
  const { name, status, condition } = node;
  if (!status || isDown(node) || condition === "refused" || condition === "blank") return "";
  const transfer = status.restart?.whole_state;
  if (transfer && !transfer.entered && !status.restart!.caught_up) {
    return `gets the state from ${transfer.from_node_id}: ${bytes(transfer.bytes)} of ${bytes(transfer.bytes_total)}`;
  }
  if (status.witness) return !takesPart(node) ? "can't vote" : status.chain?.coordinator_node_id === name ? "votes, coordinates" : "votes";
  if (isAwaited(now, name)) return "writes wait for it";
  const behind = now.committed - status.applied_log_index;
  // A second's worth of entries is always on its way, and more to a far node.
  const underWay = averageRate(rates.value) * (1 + now.delayMs / 1_000);
  const isBehind = behind > (takesPart(node) ? Math.max(5, underWay) : 1);
  return isBehind ? `${count(behind)} entries behind` : `entry ${count(status.applied_log_index)}`;
}
