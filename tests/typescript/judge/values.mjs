// Expressions for awkward values. Many are at a border between two of QuickJS's representations: integers of 32 bits
// and doubles, short and long bigints, and strings that are flat, joined from parts, or a slice of another.

export const VALUES = String.raw`
  undefined; null; true; false; Symbol.iterator
  0; -0; 1; -1; 2; 3; 31; 32; 0.5; -0.5; -1.5; 0.5 * 4; -750.5 * 100; NaN; Infinity; -Infinity; 5e-324; 1e21; -1e308
  2147483647; -2147483648; 2147483648; 4294967295; 4294967296; 9007199254740992; -9007199254740991; -(2 ** 63)
  0n; 1n; -1n; 33n; -1000n; 2147483647n; -2147483648n; 2147483648n; 9007199254740993n; -(2n ** 63n); 2n ** 64n
  ""; " "; "0"; "-0"; "1"; "-1.5"; "0x10"; "1e3"; "9007199254740993"; "a"; "a,b"; "é"; "\ud83d"; "😀"; "\uffff"
  "1" + " ".repeat(600); "1".padEnd(601); " " + "2".padStart(600, "\u2003"); "-3".padEnd(1100).slice(1)
  []; [2]; [1, , "a"]; {}; new Date(0); Object(1n); Object("1"); { valueOf: () => -2 }; Object.create(null)`
  .trim()
  .split(/[;\n]\s*/)
  .map((value) => `(${value})`);
