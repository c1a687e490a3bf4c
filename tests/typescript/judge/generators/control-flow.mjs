// Functions of each kind with nested loops, labels, `try`, `switch` and `using`, which are left in every possible way.
//
// A case returns its trace: which statements ran, which iterators and resources were closed, how many rounds of promise
// jobs had passed each time, and what the closures see in the end.

export const PRELUDE = `
let trace, reads, flips, ticks;
const log = (value) => void trace.push(ticks + ":" + (value instanceof Error ? value.name : JSON.stringify(value)));
const flip = () => ++flips % 3 !== 1;
function step(name, failing, result) {
  log(name);
  if (name === failing) throw name + " failed";
  return result;
}
function rows(failing, count = 0) {
  const next = () => step("next" + count, failing, { value: [count], done: count++ >= 2 });
  return { [Symbol.iterator]: () => ({ next, return: () => step("close", failing, { done: true }) }) };
}
function asyncRows(failing) {
  const inner = rows(failing)[Symbol.iterator]();
  const outer = { next: async () => inner.next(), return: async () => inner.return(await 0) };
  return { [Symbol.asyncIterator]: () => outer };
}
function* generated(failing) {
  try { yield [0]; yield step("next1", failing, []); } finally { step("close", failing); }
}
async function* asyncGenerated(failing) {
  try { yield [0]; yield step("next1", failing, []); } finally { step(await "close", failing); }
}
const resource = (failing) => ({ [Symbol.dispose]: () => step("close", failing) });
const asyncResource = (failing) => ({ [Symbol.asyncDispose]: async () => step("close", failing) });
async function drive(calls, run) {
  [trace, reads, flips, ticks] = [[], [], 0, 0];
  let isRunning = true;
  const clock = (async () => { for (; isRunning; ticks++) await 0; })();
  try {
    const result = await run();
    if (calls.length === 0) log(result);
    for (const call of calls) log(await result[call](call));
  } catch (error) {
    log(error);
  }
  isRunning = false;
  await clock;
  return [trace, reads.map(attempt)];
}`;

/**
 * @typedef {object} Scope
 * @property {number} depth How many more levels of statements may follow.
 * @property {string[]} variables
 * @property {string[]} jumps The valid forms of `break` and `continue`.
 */

/** @param {import("../random.mjs").Random} random */
export function randomCase(random) {
  const writer = new Writer(random);
  const calls = writer.isGenerator ? random.list(1, 6, () => random.word("next next next next return throw")) : [];
  const head = `${writer.isAsync ? "async " : ""}function${writer.isGenerator ? "*" : ""} ()`;
  const body = writer.block({ depth: random.int(1, 3), variables: [], jumps: [] });
  return `return drive(${JSON.stringify(writer.isGenerator ? ["next", ...calls] : [])}, ${head} ${body});`;
}

/** Writes the body of one function. */
class Writer {
  /** Makes names and logged numbers unique. */
  count = 0;

  /** @param {import("../random.mjs").Random} random */
  constructor(random) {
    this.random = random;
    this.isAsync = random.pick(false, true);
    this.isGenerator = random.pick(false, true);
  }

  /** @type {(outer: Scope, variables?: string[], jumps?: string[]) => string} */
  block(outer, variables = [], jumps = []) {
    const scope = {
      depth: outer.depth - 1,
      variables: [...outer.variables, ...variables],
      jumps: [...outer.jumps, ...jumps],
    };
    const statement = () =>
      scope.depth < 0 || this.random.pick(false, true) ? this.simple(scope) : this.compound(scope);
    return `{ ${this.random.list(1, 3, statement).join(" ")} }`;
  }

  /** @param {Scope} scope */
  value(scope) {
    const plain = this.random.pick(++this.count, ...scope.variables);
    return this.random.pick(
      plain,
      this.isAsync ? `(await ${plain})` : plain,
      this.isGenerator ? `(yield ${plain})` : plain,
    );
  }

  /** Returns a call of one of the prelude's iterables or resources, which may fail. @param {string} names */
  open(names) {
    return `${this.random.word(names)}(${this.random.pick("", "", "", '"next1"', '"close"')})`;
  }

  /** @param {boolean} isAsync */
  iterable(isAsync) {
    if (!isAsync) return this.open("rows generated");
    // Against the standard, asynchronous code in Node.js closes a synchronous iterator whose `next()` has thrown.
    return this.open("rows generated asyncRows asyncGenerated").replace('rows("next1")', "rows()");
  }

  /** @param {Scope} scope */
  simple(scope) {
    const [{ random }, name, value] = [this, `v${++this.count}`, this.value(scope)];
    const capture = () => `reads.push(() => [${scope.variables}]);`;
    const declare = (text) => scope.variables.push(name) && `${text} ${capture()}`;
    const leave = () =>
      `${random.pick("", "if (flip()) ")}${random.pick(`return ${value}`, `throw ${value}`, ...scope.jumps)};`;
    return random.pick(
      `log(${value});`,
      capture,
      leave,
      leave,
      () => declare(`let ${name} = [flips++, ${value}];`),
      () => declare(`const [[, ${name} = ${value}]] = ${this.iterable(false)};`),
      () => (this.isGenerator ? `log(yield* ${this.iterable(this.isAsync)});` : `log(${value});`),
      () => `${this.using(name, value)};`,
    );
  }

  /** @type {(name: string, value: string) => string} */
  using(name, value) {
    const waits = this.isAsync && this.random.pick(false, true);
    const open = () => this.open(waits ? "resource asyncResource" : "resource");
    const first = `${waits ? "await " : ""}using ${name} = ${open()}`;
    return this.random.pick(first, `${first}, ${name}b = (${value}, ${open()})`);
  }

  /** @param {Scope} scope */
  compound(scope) {
    const [{ random }, name] = [this, `v${++this.count}`];
    const block = (variables, jumps) => this.block(scope, variables, jumps);
    const handler = () => `catch (${random.pick(name, name, `[${name} = ${this.value(scope)}]`)}) ${block([])}`;
    const clauses = () => random.pick(["case 0", "case 1", "default"], ["default", "case 1"]);
    return random.pick(
      () => this.loop(scope, name),
      () => this.loop(scope, name),
      () => this.loop(scope, name),
      () => `if (flip()) ${block()} else ${block()}`,
      () => `${name}: ${block([], [`break ${name}`])}`,
      () =>
        `switch (flips++ % 3) { ${clauses()
          .map((clause) => `${clause}: ${block([], ["break"])}`)
          .join(" ")} }`,
      () => `try ${block()} catch (${name}) { ${name} = ${name}?.name ?? ${name}; ${block([name])} }`,
      () => `try ${block()} ${random.pick("", handler)} finally ${block()}`,
    );
  }

  /** @type {(scope: Scope, name: string) => string} */
  loop(scope, name) {
    const { random } = this;
    const labels = random.list(0, 2, () => `l${++this.count}`);
    const jumps = ["", ...labels].flatMap((label) => [`break ${label}`, `continue ${label}`]);
    const [head, body] = [labels.map((label) => `${label}: `).join(""), this.block(scope, [name], jumps)];
    const waits = this.isAsync && random.pick(false, true);
    const target = `${random.word("const let var")} ${random.pick(name, `[, ${name} = ${this.value(scope)}]`)}`;
    const forOf = `${head}for ${waits ? "await " : ""}(${target} of ${this.iterable(waits)}) ${body}`;
    const capture = () => random.pick("", "", `reads.push(() => ${name}), `);
    // `for (using …; …; …)` is missing: against the standard, Node.js may dispose of its resource in each round.
    return random.pick(
      forOf,
      forOf,
      `${head}for (${target} in { a: 1, b: 2 }) ${body}`,
      `${head}for (let ${name} = (${capture()}0); ${capture()}${name} < 2; ${capture()}${name}++) ${body}`,
      `${head}for (${waits ? "await " : ""}using ${name} of [${this.open("resource")}, resource()]) ${body}`,
      `let ${name} = 0; ${head}${random.pick(`while (${name}++ < 2) ${body}`, `do ${body} while (++${name} < 2);`)}`,
    );
  }
}
