// The parts of TypeScript that are more than types, and types whose removal could change the code around them.

import * as library from "./library";
import { Level, PREFIX, Role } from "./library";
import most = library.most;

export * from "./classes";
export * from "./json";

enum Status { OPEN = "OPEN", CLOSED = "CLOSED", DEFAULT = OPEN, JOINED = `${OPEN}-` + CLOSED }
enum Staff { Helper = Role.Agent, Prefixed = PREFIX + library.Role.Customer, Again = Helper }
enum Rank { Lowest = Level.High, Next, Last, Flags = Level.High << 2, After, Computed = "abc".length }
enum Code { Full = 1 }
enum Code { Closed = Full + 1 }

export const enums = () => [Status, Code];
export const enumsWithValuesOfOtherFiles = () => [Staff, Rank];
export const changedEnum = () => [Object.assign(Code, { Full: 5 }).Full, Code.Full, Object.assign(Code, { Full: 1 })];
export const alias = () => most;

class Ticket {}
namespace Ticket {
  export namespace Limits {
    export let open = 3;
    export const raise = () => ++open;
  }
}
namespace Ticket.Limits {
  export const twice = () => 2 * open;
}

namespace Money {
  export const max = 3;
  export class Money {
    limit = max;
  }
}
namespace parse {
  export const base = 10;
  export function parse() {
    return base;
  }
}

export const namesakesOfNamespaces = () => [new Money.Money().limit, Money.Money.name, parse.parse(), parse.parse.name];
export const namespaces = () => [Ticket.Limits.raise(), Ticket.Limits.open, Ticket.Limits.twice()];

export function typeBetweenStatementsWithoutSemicolons() {
  const rows = [[1], [2]]
  const all = rows
  type Row = number[]
  ;[0].forEach((at) => rows[at] satisfies Row)
  return all
}

export function typesOnSeveralLines() {
  function picker() {
    return <
      Row extends { id: number },
    >(
      row: Row,
    ): {
      id: number;
    } => row;
  }
  return picker()({ id: 1 });
}

export function assertionsKeepPrecedence() {
  const missing = [{ a: { b: 1 } }].at(1);
  return [(1 + 2 as number) * 3, missing?.a!.b, new (Array<number>)(2).length];
}

export const literals = () => ["\ud800é\u{1f600}\x00\\n", String.raw`a\u${1}\`😀\n`, 1_000n, 0.1e-7, 0xff, /[/]\//.source];

export function shadowingKeepsNames() {
  function most() {}
  class Status {}
  const library = () => {};
  return [most.name, Status.name, library.name];
}

export function casesShareOneScope(kind = 1) {
  const label = () => "outer";
  switch (kind) {
    case 1:
      return label();
    default:
      // eslint-disable-next-line no-case-declarations
      function label() {
        return label.name;
      }
  }
  return label();
}

export async function everyExitOfForAwaitWaitsForTheCleanup() {
  const seen: unknown[] = [];
  async function* rows(name: string, fails: boolean) {
    try {
      yield 1;
    } finally {
      await (fails ? Promise.reject(`${name} failed`) : null);
      seen.push(`${name} closed`);
    }
  }
  async function leave(exit: string, fails: boolean) {
    outer: for await (const a of rows("outer", false)) {
      for await (const b of rows("inner", fails)) {
        if (exit === "throw") throw new Error("thrown");
        if (exit === "reject") await Promise.reject("rejected");
        if (exit === "return") return a + b;
        if (exit === "break") break outer;
        if (exit === "continue") continue outer;
      }
    }
    return exit;
  }
  for (const exit of ["throw", "reject", "return", "break", "continue", "end"]) {
    for (const fails of [false, true]) seen.push(await leave(exit, fails).catch(String));
  }
  return seen;
}

export async function forAwaitKeepsItsErrorWithoutReturnMethod() {
  try {
    for await (const row of { [Symbol.asyncIterator]: () => ({ next: async () => ({ value: "thrown" }) }) }) throw row;
  } catch (error) {
    return error;
  }
  return "nothing";
}

export function eachRoundKeepsItsVariablesAfterContinue() {
  const reads: (() => unknown)[] = [];
  outer: for (let i = 0; i < 3; i++) {
    for (let j = 0; ; ) {
      reads.push(() => [i, j]);
      if (j++ === 1) continue outer;
      continue;
    }
  }
  for (const name of ["a", "b"]) if (reads.push(() => name)) continue;
  for (let i = 0; i < 4; i++) {
    try {
      if (reads.push(() => i)) continue;
    } finally {
      i++;
    }
  }
  // The rounds of the inner loop share the variable of the outer one.
  for (let i = 0; i < 1; i++) while (i++ < 2) if (reads.push(() => i)) continue;
  return reads.map((read) => read());
}

export function eachRoundKeepsItsVariablesAfterAnException() {
  const reads: (() => unknown)[] = [];
  for (const text of ["a", "1", "b", "c"]) {
    try {
      const copy = text;
      for (const letter of text) {
        reads.push(() => [copy, letter]);
        try {
          if (letter !== "1") throw letter;
        } catch (error) {
          reads.push(() => error);
          throw error;
        }
      }
    } catch {
      reads.push(() => "failed");
    }
  }
  return reads.map((read) => read());
}

export async function forAwaitLeavesAFailedIteratorOpen() {
  const seen: unknown[] = [];
  const fail = (): never => {
    throw new RangeError();
  };
  const withGetter = (name: string) => () => Object.defineProperty({}, name, { get: fail });
  for (const second of [fail, () => 5, async () => fail(), withGetter("value"), withGetter("done"), () => Object.assign(withGetter("value")(), { done: true })]) {
    const results = [() => ({ value: "first" }), second];
    const iterator = { next: () => results.shift()?.(), return: async () => ({ value: seen.push("closed") }) };
    try {
      for await (const row of { [Symbol.asyncIterator]: () => iterator } as AsyncIterable<unknown>) seen.push(row);
    } catch (error) {
      seen.push((error as Error).name);
    }
  }
  return seen;
}

export async function returnInsideAPatternClosesTheLoop() {
  const seen: unknown[] = [];
  function* rows(): Generator<unknown[]> {
    try {
      yield [];
    } finally {
      seen.push("closed");
    }
  }
  function* declares(): Generator {
    for (const [cell = yield] of rows()) seen.push(cell);
  }
  async function* assigns(cell?: unknown): AsyncGenerator {
    for await ([cell = yield] of rows()) seen.push(cell);
  }
  function* stores(): Generator {
    for (seen[(yield) as number] of rows());
  }
  function* uses(): Generator {
    for (const row of rows()) {
      using first = { [Symbol.dispose]: () => void seen.push("disposed") },
        second = (yield) as Disposable;
      seen.push(row, first, second);
    }
  }
  for (const loop of [declares(), assigns(), stores(), uses()]) seen.push(await loop.next(), await loop.return("ended"));
  return seen;
}

export async function fromAsyncClosesLikeForAwait() {
  type Mapper = (row: number, index: number) => unknown;
  async function withLoop(rows: AsyncIterable<number>, map: Mapper) {
    const all: unknown[] = [];
    for await (const row of rows) all.push(await map(row, all.length));
    return all;
  }
  // Against the standard, the function of Node.js 26 calls a failing `return()` again without end.
  const fromAsync: typeof withLoop = "process" in globalThis ? withLoop : Array.fromAsync;
  const seen: unknown[] = [];
  for (const map of [async (row: number, index: number) => [row, index], () => Promise.reject("mapper")]) {
    const rows = [5, 6].values();
    const close = async () => Promise.reject(seen.push(await "closed"));
    const cursor = { [Symbol.asyncIterator]: () => ({ next: async () => rows.next(), return: close }) };
    seen.push(await fromAsync(cursor, map).catch(String));
  }
  const counted = {
    get [Symbol.asyncIterator]() {
      seen.push("read");
      return async function* () {
        yield 7;
      };
    },
  };
  seen.push(await fromAsync(counted, Object.assign((row: number) => row, { call: () => "wrong" })));
  return seen;
}

export async function fromAsyncFillsItsReceiver() {
  class Rows {
    lengths: number[] = [];
    set length(length: number) {
      this.lengths.push(length);
    }
  }
  const fill = (receiver: unknown) =>
    [[1], { length: 1 }].map((rows) => Reflect.apply(Array.fromAsync, receiver, [rows]));
  return Promise.all([Rows, () => {}, undefined].flatMap(fill));
}

export const builtInsAreHiddenFromLoops = () => [Math, Array, RegExp, JSON].map(Object.keys);

export function lastMatch() {
  const read = () => [RegExp.$1, RegExp.$9, RegExp.lastMatch, RegExp.lastParen, RegExp.$_, RegExp["$`"], RegExp["$'"]];
  return [
    [new RegExp("(\\w)".repeat(12)).test("€ abcdefghijklm"), read()],
    [/(x)/.test("no match"), read()],
    ["a1b2c".replace(/(\d)/g, ""), read()],
    ["a1b2c".replace(/(\d)/g, () => `<${RegExp.$1}>`), read()],
    ["a1b2c".split(/(\d)/), read()],
  ];
}

export function parenthesesStay() {
  const seen: unknown[] = [];
  ((function () { return seen.pop(); })() ?? seen.push(1));
  const pick = () => ((({ k: 1 } as object | null)?.toString() ?? 0) ? 2 : 3);
  const find = () => (texts: TemplateStringsArray) => ({ texts, Set });
  return [seen, pick(), new (find()`t`.Set)()];
}
