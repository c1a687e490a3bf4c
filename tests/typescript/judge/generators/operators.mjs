// Each operator on all pairs of awkward values, and random expressions, for which QuickJS has shortcuts.

import { VALUES } from "../values.mjs";

const ARITHMETIC = "+ - * / % & | ^ >>> && || ??";
const COMPARISONS = "< <= > >= == != === !== in instanceof";
const NESTED = `${ARITHMETIC} << < == ,`.split(" ");
const UNARY = "+ - ~ ! typeof void";

export const PRELUDE = `
const makers = [${VALUES.map((value) => `() => ${value}`)}];
// Powers and shifts can make bigints of any size, and each engine has its own limit.
const isHuge = (value) => typeof value === "bigint" && (value > 33n || value < -1000n);
// The standard leaves the last digits of a power open.
const rounded = (value) => (typeof value === "number" && value ? value.toPrecision(10) : value);
const brief = (text) => (text.length > 60 ? text.slice(0, 25) + "…" + text.length + "…" + text.slice(-25) : text);
const write = (value) => typeof value + " " + (Object.is(value, -0) ? "-0" : brief(String(value)));
const withEach = (label, operate) =>
  makers.map((make, at) => label + at + ": " + attempt(() => write(operate(make()))));
const withPairs = (operate) => makers.map((make, at) => withEach(at + " and ", (y) => operate(make(), y)).join("; "));`;

/** Each result is labelled with the positions of its operands in `VALUES`. */
export function fixedCases() {
  const growing = ["rounded(x ** y)", "x << y", "x >> y"].map((text) => `isHuge(y) || ${text}`);
  const binary = `${ARITHMETIC} ${COMPARISONS}`.split(" ").map((operator) => `x ${operator} y`);
  const unary = `${UNARY} ++ --`.split(" ").map((operator) => `${operator} x`);
  const calls = [
    ...[...binary, ...growing].map((text) => `withPairs((x, y) => ${text})`),
    ...[...unary, "x++", "(x++, x)", "x--", "(x--, x)", "`${x}`"].map((text) => `withEach("", (x) => ${text})`),
    ...NESTED.map(nestInside),
  ];
  return Object.fromEntries(calls.map((call, at) => [`table${at}`, `return ${call};`]));
}

/** The compiler prints each expression anew, and must keep the parentheses that matter. @param {string} outer */
function nestInside(outer) {
  const inner = NESTED.flatMap((operator) => ["", "-", "~", "~-"].map((sign) => `(${sign}(0.3 ${operator} 3))`));
  const texts = inner.flatMap((text) => [`7.1 ${outer} ${text}`, `${text} ${outer} 7.1`]);
  return `[${texts.map((text) => `"${text} is " + (${text})`)}]`;
}

/** @param {import("../random.mjs").Random} random */
export function randomCase(random) {
  const value = () => random.pick(...VALUES);
  const place = () => random.word("local local captured object.field list[0]");
  function expression(depth) {
    if (depth === 0) return random.pick(value, place);
    const inner = () => `(${expression(random.int(0, depth - 1))})`;
    return random.pick(
      () => `${inner()} ${random.word(ARITHMETIC)} ${inner()}`,
      () => `${inner()} ${random.word(COMPARISONS)} ${inner()}`,
      () => `${inner()} ${random.word("<< >>")} ${random.word("1 31 33 -1 1n 31n 64n -33n")}`,
      () => `${random.word(UNARY)} ${inner()}`,
      () => `${place()} ${random.pick("", "+", random.word(ARITHMETIC))}= ${inner()}`,
      () => random.pick(`${place()}++`, `${place()}--`, `++${place()}`, `--${place()}`),
      () => `${inner()} ? ${inner()} : ${inner()}`,
      () => `${inner()}?.length`,
      () => `[${place()} = ${inner()}, ${place()}] = [${inner()}, ${inner()}]`,
      () => `typeof ${inner()} ${random.word("== !==")} "${random.word("undefined function string")}"`,
    );
  }
  const statement = () => `try { ${random.pick("", "seen.push")}(${expression(3)}); } catch (e) { seen.push(e.name); }`;
  return `${random.word("let var")} local = ${value()}, captured = ${value()};
const seen = [], object = { field: ${value()} }, list = [${value()}], read = () => captured;
${random.list(3, 6, statement).join("\n")}
return [seen, local, read(), object, list];`;
}
