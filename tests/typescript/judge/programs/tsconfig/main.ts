// The options of tsconfig.json that change what a program does.

import { rules } from "@/rules";
import { type Spam } from "@/spam";
import Marked from "@/ticket";

export const importOfTypesRuns = (): Spam[] => rules;
export const replacedClassSeesItsReplacement = () => [Marked.name, Object.keys(Marked.first), Marked.open(), new Marked()];

export function fieldsAreAssignments() {
  const [seen, key] = [[] as unknown[], "computed"] as const;
  class Row {
    constructor(columns: object) {
      Object.assign(this, columns);
    }
  }
  Object.defineProperty(Row.prototype, "state", { set: (state) => seen.push(state) });
  class Ticket extends Row {
    static absent?: number;
    static first = new this({});
    title!: string;
    state = "open";
    #count = seen.length;
    [key] = this.#count;
  }
  class Reply extends Row {
    origin = "field";
    constructor(columns: object) {
      super(columns);
      seen.push(this.origin);
    }
  }
  class Deadline {
    seconds = this.minutes * 60;
    [key] = 1;
    // @ts-expect-error: tsc wants a constant, but compiles this too.
    [Symbol.for("kind")] = "deadline";
    constructor(private minutes: number) {}
  }
  return [[new Ticket({ title: "printer" }), new Reply({}), new Deadline(2)].map(Object.entries), Object.keys(Ticket), seen];
}

export function legacyDecorators() {
  const seen: unknown[] = [];
  const note = (target: object, key?: string, more?: unknown) => void seen.push([typeof target, key, typeof more]);
  const watch = (target: object, key: string) => void Object.defineProperty(target, key, { set: (to) => seen.push(to) });
  @note
  class Ticket {
    @note static kind = Ticket.name;
    @watch title = "printer";
    @note text?: string;
    constructor(@note readonly id: number) {}
    @note close(@note why: string) {
      return why;
    }
  }
  return [Object.entries(new Ticket(1)), Ticket.kind, seen];
}
