import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";

import { blocksOf, plainText, spansOf } from "../src/chat/markup";

/** The spans that aren't ordinary text, such as `link https://example.com/`. */
const marked = (text: string, names?: string[]) =>
  spansOf(text, names).flatMap(({ kind, text }) => (kind === "text" ? [] : [`${kind} ${text}`]));
const blocks = (text: string) => blocksOf(text).map(({ kind, text }) => [kind, text]);

test("links end before the punctuation of their sentence", () => {
  for (const [text, link] of [
    ["See https://example.com/plan?day=1.", "https://example.com/plan?day=1"],
    ["(https://example.com/a_(b))", "https://example.com/a_(b)"],
    ["<http://[::1]:80/>, or", "http://[::1]:80/"],
    ["**https://example.com/**", undefined],
  ]) {
    deepEqual(marked(text!).filter((span) => span.startsWith("link")), link ? [`link ${link}`] : []);
  }
  deepEqual(marked("javascript:alert(1) ftp://a.b/ data:text/html,x https:// http://"), []);
});

test("nothing of a text is lost or changed except its marks", () => {
  const text = "2 ** 3 ** 4, a**b**c, `x, ** y**, @bob <b>&amp;</b> *one* _two_ (http://a.b/c).";
  equal(spansOf(text, ["ann"]).map(({ text }) => text).join(""), text);
  deepEqual(marked("**bold** and `code **x**`, \u3053\u308c\u306f**\u5927\u4e8b**\u3067\u3059"), ["bold bold", "code code **x**", "bold \u5927\u4e8b"]);
});

test("mentions are found in any case, and the longest name wins", () => {
  deepEqual(marked("@Bob, @bob.k and @everyone: ask bob@bob.k, not @bobby", ["bob", "bob.k", "everyone"]), [
    "mention @Bob",
    "mention @bob.k",
    "mention @everyone",
  ]);
  deepEqual(marked("@a+b (x)", ["a+b", "(x)"]), ["mention @a+b"]);
});

test("code and quotes are blocks of their own", () => {
  deepEqual(blocks("Look:\n```rust\nlet a = 1;\n\n  b\n```\nDone"), [["text", "Look:"], ["code", "let a = 1;\n\n  b"], ["text", "Done"]]);
  deepEqual(blocks("```one```"), [["code", "one"]]);
  deepEqual(blocks("> a\n>\n> b\nYes\n>_<"), [["quote", "a\n\nb"], ["text", "Yes\n>_<"]]);
  deepEqual(blocks("```not closed\nx"), [["text", "```not closed\nx"]]);
  equal(plainText("Look:\n```rust\nlet a = 1;\n```\n> **so**"), "Look: rust let a = 1; so");
});

test("an indented line doesn't make a text code, and a fence hides no word", () => {
  const list = "Plan:\n- read https://example.org\n  - **today**";
  deepEqual([blocks(list), marked(list)], [[["text", list]], ["link https://example.org", "bold today"]]);
  deepEqual(blocksOf("```ls\ncd ..\n```"), [{ kind: "code", label: "ls", text: "cd .." }]);
});
