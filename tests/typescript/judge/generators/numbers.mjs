// Numbers and bigints: arithmetic, rounding, and conversions from and to text. The standard leaves the last digits open
// for functions such as `Math.sin`, and for fractions and long numbers in bases such as 17, so these are missing.

const FORMATS = "toFixed toPrecision toExponential";
const EXACT_FUNCTIONS = "abs ceil clz32 f16round floor fround imul round sign sqrt trunc";

export const fixedCases = () => ({
  powersOfTwo: "const all = []; for (let x = 5e-324; x < Infinity; x *= 2) all.push(x); return all;",
});

/** @param {import("../random.mjs").Random} random */
export function randomCase(random) {
  const digits = (most) => random.list(1, most, () => random.word("0 0 1 2 3 4 5 5 6 7 8 9 9")).join("");
  const signed = (...choices) => `(${random.pick("", "-")}(${random.pick(...choices)}))`;
  const number = () =>
    signed(
      () => `${random.int(0, 9)}.${digits(18)}e${random.int(-325, 308)}`,
      () => `${random.int(0, 9)}.${digits(18)}e${random.int(-9, 23)}`,
      () => `${random.int(0, 1000)}.${digits(2)}5`,
      () => `${random.int(0, 5000)} / ${2 ** random.int(0, 8)}`,
      () => `${2 ** random.int(0, 70)} + ${random.word("-1 -0.5 0 0.5 1")}`,
    );
  const bigint = () =>
    signed(
      () => `${BigInt(digits(60))}n`,
      () => `2n ** ${random.pick(31, 32, 53, 63, 64, random.int(0, 130), 1024)}n + ${random.int(-2, 2)}n`,
      () => `0x${random.list(1, 5, () => random.word("00000000 00000001 7fffffff 80000000 ffffffff")).join("")}n`,
    );
  const piece = () =>
    random.pick(digits(3), digits(3), random.word(". . - + e E e- 0x 0b 0o _ n f Infinity \\n \\ufeff"));
  const text = () => `"${random.list(0, 4, piece).join("")}"`;
  const comparison = () => random.word("< <= == >= >");
  const expression = () =>
    random.pick(
      () => `${number()} ${random.word("+ - * / % | << >>>")} ${number()}`,
      () => `${number()}.${random.word(FORMATS)}(${random.pick("", 2, random.int(0, 22), 100)})`,
      () => `${number()}.toString(${random.word("2 8 10 16")})`,
      () => `Math.${random.word(EXACT_FUNCTIONS)}(${number()}, ${number()})`,
      () => `${random.word("Int8 Uint8Clamped Int32 Uint32 Float16 Float32")}Array.of(${number()})[0]`,
      () => `${random.word("Number parseFloat parseInt BigInt JSON.parse")}(${text()})`,
      () => `parseInt(${text()}.slice(0, 9), ${random.int(0, 37)})`,
      () => `${bigint()} ${random.word("+ - * / % & | ^ < ==")} ${bigint()}`,
      () => `${bigint()} ${random.word("<< >>")} ${random.int(-130, 130)}n`,
      () => `${bigint()} ${comparison()} ${random.pick(number, text)}`,
      () => `[${bigint()}].map((x) => [Number(x), x ${comparison()} Number(x), x.toString(${random.int(2, 36)})])`,
      () => `BigInt.${random.word("asIntN asUintN")}(${random.pick(32, 64, random.int(0, 130))}, ${bigint()})`,
      () => `[${random.word("BigInt64 BigUint64")}Array.of(${bigint()})[0], BigInt(Math.trunc(${number()}))]`,
    );
  return `return [\n${random.list(6, 6, () => `attempt(() => ${expression()}),\n`).join("")}];`;
}
