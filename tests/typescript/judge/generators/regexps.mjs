// Regular expressions with all flags, in each method that takes one. The alphabet is small, so that many match.

export const PRELUDE = `
const describe = (match) => match && [[...match], match.index, match.groups, match.indices];
function use(regexp, text, start) {
  const uses = [
    () => describe(regexp.exec(text)),
    () => regexp.test(text) && ["$1", "$2", "$&", "$+", "$_", "leftContext", "rightContext"].map((key) => RegExp[key]),
    () => text.match(regexp),
    () => regexp.global && [...text.matchAll(regexp)].map(describe),
    () => text.search(regexp),
    () => text.split(regexp),
    () => text.replace(regexp, ""),
    () => text.replace(regexp, "[$&|$1|$<n0>|$']"),
  ];
  return uses.map((run) => ((regexp.lastIndex = start), [run(), regexp.lastIndex]));
}`;

const ATOMS = String.raw`a a a b b A 1 é . . \n \d \w \W \s \S [ab] [^a] [A-b] [^] [] [\W1] [^\s\d] \x61`;
const UNICODE_ATOMS = String.raw`😀 [a😀] \u{e9} \p{L} \p{Lu} \P{Ll} [^\p{Lu}]`;
const SET_ATOMS = String.raw`[\w--b] [\p{L}&&[^a]] [\q{ab|1}a] [[ab][^\w]]`;

/** @param {import("../random.mjs").Random} random */
export function randomCase(random) {
  const mode = random.pick("", "", "u", "v");
  const flags = [..."dgimsy"].filter(() => random.int(0, 3) === 0).join("") + mode;
  const atoms = `${ATOMS} ${mode ? UNICODE_ATOMS : ""} ${mode === "v" ? SET_ATOMS : ""}`;
  let names = 0;
  const quantifier = () => random.pick("", "", random.word("* + ? *? +? ?? {0} {2} {0,2} {1,2}? {2,}"));
  // The modifier i is missing: against the standard, Node.js applies it to the wrong character classes.
  const opening = () => random.pick("", "", "?:", () => `?<n${names++}>`, random.word("?m: ?-m: ?s:"));
  function term(depth) {
    const atom = () => random.word(atoms) + quantifier();
    const plain = () => random.pick(atom, atom, atom, random.word(String.raw`^ $ \b \B (?:\1)`));
    if (depth === 0) return plain();
    const group = () => `(${opening()}${pattern(depth - 1)})${quantifier()}`;
    return random.pick(
      plain,
      plain,
      plain,
      group,
      group,
      () => `(${random.word("?= ?! ?<= ?<!")}${pattern(depth - 1)})`,
    );
  }
  function pattern(depth) {
    const alternative = () =>
      random.pick("", "", "^") + random.list(random.pick(0, 1, 1), 3, () => term(depth)).join("");
    return random.list(1, 2, alternative).join("|");
  }
  const source = JSON.stringify(pattern(2));
  // With the flags u and v, Node.js wrongly tries assertions between the halves of a surrogate pair.
  const pair = mode && /\\B|!/.test(source) ? "" : "😀";
  const text = () => random.list(0, 6, () => random.pick(..."aaabbAB1 \néÉ€", pair)).join("");
  const use = () => `use(regexp, ${JSON.stringify(text())}, ${random.pick(0, 0, 1, 3)})`;
  return `return attempt(() => {\nconst regexp = new RegExp(${source}, "${flags}");\nreturn [${use()}, ${use()}];\n});`;
}
