// Names, passwords and keys must have the same results as in the terminal client. So the test cases are those of
// `cli/src/forms.rs` and `cli/src/keys.rs`.

import { deepEqual, equal, notEqual } from "node:assert/strict";
import { test } from "node:test";

import { nameForms, normalizedName, normalizedPassword, passwordForms } from "../src/account/forms";
import { derivedKeys, sign } from "../src/account/keys";
import { codeKeys, newCode, readCode } from "../src/account/recovery";
import { hex } from "../src/hex";

test("names of all devices are normalized alike", () => {
  for (const [typed, expected] of [
    ["alice", "alice"],
    ["Alice", "Alice"],
    ["Zoe\u0308", "Zo\u00eb"],
    ["\ufeffbob", "bob"],
    ["\uff41\uff42\uff43\uff11", "abc1"],
    ["\uff76\uff9e", "\u30ac"],
    ["\u1112\u1161\u11ab", "\ud55c"],
    ["\u212b", "\u00c5"],
    ["\ufb01", "\ufb01"],
    ["\u{1f980}", "\u{1f980}"],
    ["\u2764\ufe0fsam", "\u2764sam"],
  ]) {
    equal(normalizedName(typed), expected);
  }
});

test("passwords of all devices are normalized alike", () => {
  for (const [typed, expected] of [
    ["pass word ", "pass word "],
    ["pa\u00a0ss\u3000", "pa ss "],
    ["\ufeffsecret", "secret"],
    ["se\ufeffcret", "se\ufeffcret"],
    ["u\u0308ber", "\u00fcber"],
    ["\uff21", "\uff21"],
  ]) {
    equal(normalizedPassword(typed), expected);
  }
});

test("all forms of older accounts are tried", () => {
  deepEqual(nameForms("alice"), ["alice"]);
  deepEqual(nameForms("Zo\u00eb"), ["Zo\u00eb", "Zoe\u0308"]);
  deepEqual(nameForms("\uff41\u00eb"), ["\uff41\u00eb", "a\u00eb", "ae\u0308"]);
  deepEqual(passwordForms("\ufeffsecret"), ["\ufeffsecret", "secret"]);
});

test("the password's key and its signature are those of the terminal client", async () => {
  const keys = await derivedKeys("alice", "correct horse battery staple");
  equal(hex(keys.secret), "7217d5c2958180c287d3af512de46dc96eaa29e3ff4ce90f3e116c964b46418c");
  equal(hex(keys.public), "06d4929c1170eed49be51230fa23f268f9af0a2881efb69a24d9f0c996dc2a60");
  const session = Uint8Array.from({ length: 16 }, (_, place) => place);
  const expected =
    "2ba8252db815860dd5a24e59616d12b3bf617fa45f6a9720d073d8d44e8909541cb0426da4d1a38e0fafa5233e6c8c7d451f28406bff97f7a644812f7a03e505";
  equal(hex(sign(keys, "chat.v1 login\0", session, "alice")), expected);
});

test("recovery codes are read as people type them", () => {
  const code = newCode();
  equal(code.length, 29);
  notEqual(code, newCode());
  equal(readCode(code.toLowerCase().replaceAll("-", " ")), code.replaceAll("-", ""));
  equal(readCode("oil00-00000-00000-00000-00000"), "0110000000000000000000000");
  equal(readCode("00000"), undefined);
  notEqual(hex(codeKeys("0".repeat(25)).public), hex(codeKeys("1".repeat(25)).public));
});
