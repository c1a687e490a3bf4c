// The manual's rules for signals, without journals or replays:
//
// 1. The oldest queued signal that has a wait goes to all its open `peek`, and stays queued.
// 2. If it has no `peek`, the first wait of the newest step takes it.
// 3. A step fails if it leaves a plain `waitFor` open beside another wait.

import { type Mode, program } from "./signals";

type Signal = { name: string; value: number; isPeeked?: boolean };
type Wait = { mode?: Mode; name?: string; due: number; step: number; end: (value?: number) => void };

/** More than the longest chain of promises in a program. */
const JOBS_MAX = 100;

export class Model {
  notes: string[] = [];
  status: "waiting" | "done" | "failing" = "waiting";
  #queue: Signal[] = [];
  #waits: Wait[] = [];
  #step = 0;

  constructor(private now: number) {}

  /** The names of the queued signals that no wait has got. */
  get unread() {
    return [...new Set(this.#queue.filter(({ isPeeked }) => !isPeeked).map(({ name }) => name))];
  }

  begin(seed: number) {
    const wait = (mode?: Mode, name?: string, ms = Infinity) =>
      new Promise((end) => this.#waits.push({ mode, name, due: this.now + ms, step: this.#step, end }));
    const note = (text: string) => void this.notes.push(text);
    const world = { now: () => this.now, note, sleep: (ms: number) => wait(undefined, undefined, ms), wait };
    return this.#wake(() => void program(world, seed).then(() => (this.status = "done")));
  }

  send(signal: Signal) {
    this.#queue.push(signal);
    return this.#wake();
  }

  async advance(ms: number) {
    const end = this.now + ms;
    while (this.status === "waiting") {
      const due = Math.min(...this.#waits.map((wait) => wait.due));
      if (due > end) break;
      this.now = due;
      await this.#wake(() => this.#end([this.#waits.find((wait) => wait.due === due)!]));
    }
    this.now = end;
  }

  /** Executes the step after `event`, and then those of the queued signals. They are undone together if one fails. */
  async #wake(event?: () => void) {
    const before = this.notes.length;
    if (event) await this.#execute(event);
    while (this.status === "waiting") {
      const signal = this.#queue.find(({ name }) => this.#waits.some((wait) => wait.name === name));
      if (!signal) break;
      await this.#execute(() => this.#deliver(signal));
    }
    if (this.status === "failing") this.notes.length = before;
  }

  #deliver(signal: Signal) {
    const waits = this.#waits.filter(({ name }) => name === signal.name);
    const peeks = waits.filter(({ mode }) => mode === "peek");
    if (peeks.length > 0) signal.isPeeked = true;
    else this.#queue.splice(this.#queue.indexOf(signal), 1);
    this.#end(peeks.length > 0 ? peeks : [waits.find(({ step }) => step === waits.at(-1)!.step)!], signal.value);
  }

  #end(waits: Wait[], value?: number) {
    this.#waits = this.#waits.filter((wait) => !waits.includes(wait));
    for (const wait of waits) wait.end(value);
  }

  async #execute(event: () => void) {
    this.#step++;
    event();
    for (let job = 0; job < JOBS_MAX; job++) await null;
    const breaksRule = this.#waits.length > 1 && this.#waits.some(({ mode }) => mode === "alone");
    if (this.status === "waiting" && breaksRule) this.status = "failing";
  }
}
