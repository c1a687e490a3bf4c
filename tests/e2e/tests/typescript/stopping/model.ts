// The guide's rules for signals, without promises or replays:
//
// 1. The oldest queued signal goes to the first wait for it that the code still awaits.
// 2. A signal is used up when its value reaches the code or a helper. If it is left in a lost race, it is queued again.
// 3. A wait that has lost a race still sets its flag.

import type { Statement, Tree } from "./signals";

type Signal = { name: string; value: number };
/** `result` is set when the node has ended, and `used` has the signals in that result. */
type Node = { tree: Tree; parts: Node[]; due: number; result?: { value: unknown; used: Signal[] } };

export class Model {
  notes: string[] = [];
  /** The signals that aren't used up, oldest first. */
  unused: Signal[] = [];
  /** The signals that only a helper has received. */
  wasted: Signal[] = [];
  /** All nodes so far, also those that have lost. */
  #nodes: Node[] = [];
  #stoppedBy: number | null = null;
  #root: Node | undefined;

  constructor(
    public now: number,
    private statements: Statement[],
  ) {
    this.#proceed();
  }

  get isOver() {
    return this.notes.length === this.statements.length;
  }

  send(signal: Signal) {
    if (signal.name === "stop" && this.#stoppedBy === null) this.#stoppedBy = signal.value;
    else this.unused.push(signal);
    this.#proceed();
  }

  advance(ms: number) {
    const end = this.now + ms;
    for (;;) {
      const [next] = this.#nodes.filter(({ result }) => !result).sort((a, b) => a.due - b.due || 0);
      if (!next || next.due > end) break;
      [this.now, next.result] = [next.due, { value: undefined, used: [] }];
      this.#proceed();
    }
    this.now = end;
  }

  /** Runs the program until it needs more time or another signal. */
  #proceed() {
    while (!this.isOver) {
      const { tree, isStoppable } = this.statements[this.notes.length];
      const root = (this.#root ??= begin(tree, this.now, this.#nodes));
      const received = this.#nodes.flatMap((node) => (resultOf(node) && node.tree.kind === "helper" ? held(node) : []));
      this.wasted.push(...this.unused.filter((signal) => received.includes(signal)));
      this.unused = without(this.unused, received);
      const result = isStoppable && this.#stoppedBy !== null ? { value: undefined, used: [] } : resultOf(root);
      if (result) {
        this.notes.push(JSON.stringify([this.now, result.value, this.#stoppedBy]));
        [this.unused, this.wasted] = [without(this.unused, result.used), without(this.wasted, result.used)];
        this.#root = undefined;
        continue;
      }
      const waitFor = ({ name }: Signal) =>
        awaited(root).find(({ tree }) => tree.kind === "wait" && tree.name === name);
      const wanted = without(this.unused, held(root)).filter(waitFor);
      if (wanted.length === 0) return;
      for (const node of this.#nodes)
        if (node.result?.used.some((signal) => wanted.includes(signal)))
          [node.result, node.due] = [undefined, Infinity];
      waitFor(wanted[0])!.result = { value: wanted[0].value, used: [wanted[0]] };
    }
  }
}

const without = (signals: Signal[], others: Signal[]) => signals.filter((signal) => !others.includes(signal));

function begin(tree: Tree, now: number, nodes: Node[]): Node {
  const parts = "parts" in tree ? tree.parts.map((part) => begin(part, now, nodes)) : [];
  return nodes[nodes.push({ tree, parts, due: now + (("ms" in tree && tree.ms) || Infinity) }) - 1];
}

function resultOf(node: Node): Node["result"] {
  if (node.result || node.parts.length === 0) return node.result;
  const results = node.parts.map(resultOf);
  if (node.tree.kind === "race") node.result = results.find(Boolean);
  else if (results.every(Boolean))
    node.result = { value: results.map((one) => one!.value), used: results.flatMap((one) => one!.used) };
  return node.result;
}

/** Returns the sleeps and waits whose values can still reach the code. */
const awaited = (node?: Node): Node[] =>
  !node || node.result ? [] : node.parts.length > 0 ? node.parts.flatMap(awaited) : [node];

/** Returns the signals whose values are on their way to the code. */
const held = (node: Node): Signal[] => node.result?.used ?? node.parts.flatMap(held);
