// Places the nodes on the screen: the clients first, then the nodes in the order in which writes reach them.

import type { Topology } from "./agreement";

export interface Box {
  x: number;
  y: number;
  width: number;
  height: number;
}

export interface Line {
  from: string;
  to: string;
  /** The `d` of an SVG path. */
  path: string;
}

export interface Layout {
  boxes: Map<string, Box>;
  lines: Line[];
  height: number;
}

/** The name of the box for the cluster's clients. No node can have it. */
export const CLIENTS = "";

/** Below this width the nodes are below each other. */
const NARROW = 620;
const CLIENTS_WIDTH = 92;
const [GAP, MARGIN] = [18, 8];

export function layOut({ isChain, replicas, witnesses, others }: Topology, width: number, cardHeight: number): Layout {
  const boxes = new Map<string, Box>();
  const lines: Line[] = [];
  const link = (from: string, to: string, path: (from: Box, to: Box) => string) =>
    lines.push({ from, to, path: path(boxes.get(from)!, boxes.get(to)!) });
  const cardWidth = Math.min(208, (width - CLIENTS_WIDTH) / Math.max(1, replicas.length) - 44);
  const isNarrow = width < NARROW || (isChain && cardWidth < 140);
  const [first, ...followers] = replicas;
  let height: number;

  if (isNarrow) {
    boxes.set(CLIENTS, { x: (width - CLIENTS_WIDTH) / 2, y: 0, width: CLIENTS_WIDTH, height: 40 });
    height = 40;
    const stacked = isChain ? replicas : replicas.slice(0, 1);
    for (const [place, name] of stacked.entries()) {
      const wide = Math.min(width, 300);
      boxes.set(name, { x: (width - wide) / 2, y: height + 30, width: wide, height: cardHeight });
      height += 30 + cardHeight;
      link(place === 0 ? CLIENTS : stacked[place - 1]!, name, down);
    }
    if (!isChain && followers.length > 0) {
      height = inRows(followers, boxes, width, height + 34, cardHeight);
      for (const name of followers) link(first!, name, trunk);
    }
  } else if (isChain) {
    const step = cardWidth + 44;
    const left = (width - CLIENTS_WIDTH - step * replicas.length) / 2;
    boxes.set(CLIENTS, { x: left, y: MARGIN, width: CLIENTS_WIDTH, height: cardHeight });
    for (const [place, name] of replicas.entries()) {
      boxes.set(name, { x: left + CLIENTS_WIDTH + 44 + place * step, y: MARGIN, width: cardWidth, height: cardHeight });
      link(place === 0 ? CLIENTS : replicas[place - 1]!, name, across);
    }
    height = MARGIN + cardHeight;
  } else {
    const wide = 208;
    const space = Math.min(150, (width - CLIENTS_WIDTH - 2 * wide) / 2);
    const columns = followers.length > 0 ? 2 : 1;
    const left = (width - CLIENTS_WIDTH - columns * (wide + space)) / 2;
    height = MARGIN + Math.max(1, followers.length) * (cardHeight + GAP) - GAP;
    const middle = (MARGIN + height - cardHeight) / 2;
    boxes.set(CLIENTS, { x: left, y: middle, width: CLIENTS_WIDTH, height: cardHeight });
    if (first !== undefined) {
      boxes.set(first, { x: left + CLIENTS_WIDTH + space, y: middle, width: wide, height: cardHeight });
      link(CLIENTS, first, across);
    }
    for (const [place, name] of followers.entries()) {
      boxes.set(name, { x: left + CLIENTS_WIDTH + 2 * space + wide, y: MARGIN + place * (cardHeight + GAP), width: wide, height: cardHeight });
      link(first!, name, across);
    }
  }
  const rest = [...witnesses, ...others];
  if (rest.length > 0) height = inRows(rest, boxes, width, height + 34, cardHeight);
  return { boxes, lines, height: height + MARGIN };
}

/** Places nodes in centred rows. Returns the height of the drawing with them. */
function inRows(names: string[], boxes: Map<string, Box>, width: number, top: number, height: number) {
  const columns = width < NARROW ? Math.min(2, names.length) : Math.max(1, Math.min(names.length, Math.floor((width + GAP) / (208 + GAP))));
  const gap = width < NARROW ? 28 : GAP;
  const wide = Math.min(208, (width - gap * (columns - 1)) / columns);
  const left = (width - columns * wide - (columns - 1) * gap) / 2;
  for (const [place, name] of names.entries()) {
    const [column, row] = [place % columns, Math.floor(place / columns)];
    boxes.set(name, { x: left + column * (wide + gap), y: top + row * (height + GAP), width: wide, height });
  }
  return top + Math.ceil(names.length / columns) * (height + GAP) - GAP;
}

/** From the right side of a box to the left side of another. */
function across(from: Box, to: Box) {
  const [x, y, toX, toY] = [from.x + from.width, from.y + from.height / 2, to.x, to.y + to.height / 2];
  const middle = (x + toX) / 2;
  return `M${x} ${y}C${middle} ${y} ${middle} ${toY} ${toX} ${toY}`;
}

/** From the bottom of a box to the top of the one below. */
const down = (from: Box, to: Box) => `M${from.x + from.width / 2} ${from.y + from.height}V${to.y}`;

/** Down between two columns, and then to the side of a box. */
function trunk(from: Box, to: Box) {
  const x = from.x + from.width / 2;
  const isBelow = Math.abs(to.x + to.width / 2 - x) < 2;
  if (isBelow) return down(from, to);
  const [side, y] = [to.x > x ? to.x : to.x + to.width, to.y + to.height / 2];
  return `M${x} ${from.y + from.height}V${y - 10}Q${x} ${y} ${x + Math.sign(side - x) * 10} ${y}H${side}`;
}
