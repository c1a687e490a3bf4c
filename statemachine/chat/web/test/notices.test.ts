import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";

import { create, type MessageInitShape } from "@bufbuild/protobuf";

import { excerpt } from "../src/chat/excerpt";
import { begunMention, isMentioned, matchingNames } from "../src/chat/mentions";
import { noticeText, summary } from "../src/chat/notices";
import { GroupChange, MessageSchema } from "../src/generated/chat/v1/chat_pb";
import { filesIn } from "../src/view/dropped";

const message = (fields: MessageInitShape<typeof MessageSchema>) => create(MessageSchema, { from: "ann", ...fields });

test("changes of a group are told to each member", () => {
  const told = (change: GroupChange, accounts: string[], name = "") => noticeText(message({ notice: { change, accounts, name } }), "bob");
  equal(told(GroupChange.CREATED, []), "ann created the group");
  equal(told(GroupChange.CREATED, ["carl", "bob"]), "ann created the group and added you and carl");
  equal(told(GroupChange.ADDED, ["a", "b", "c", "d", "e", "bob"]), "ann added you, a, b, c and 2 more");
  equal(told(GroupChange.REMOVED, ["carl"]), "ann removed carl");
  equal(told(GroupChange.APPOINTED, ["bob"]), "ann made you an admin");
  equal(told(GroupChange.RENAMED, [], "Team"), "ann named the group “Team”");
  equal(noticeText(message({ notice: { change: GroupChange.LEFT } }), "ann"), "You left the group");
});

test("a message is told in one line", () => {
  equal(summary(message({ text: "Look:\n```sh\nls\n```" }), "bob"), "Look: sh ls");
  equal(summary(message({ file: { name: "photo.jpg" } }), "bob"), "photo.jpg");
});

test("a search shows its words in any case, order and form", () => {
  const found = (text: string, sought: string) => excerpt(text, sought).map(({ text, isFound }) => (isFound ? `[${text}]` : text)).join("");
  equal(found("Café crème 😀 cafe", "creme CAFE"), "[Café] [crème] 😀 [cafe]");
  equal(found(`${"word ".repeat(20)}(a+b)`, "(a+b)"), `…${"word ".repeat(20).slice(-10)}[(a+b)]`);
  equal(found("nothing", " "), "nothing");
});

test("only others mention somebody", () => {
  const by = (from: string, ...mentions: string[]) => isMentioned("bob", message({ from, mentions }));
  deepEqual([by("ann", "bob"), by("ann", "everyone"), by("ann", "carl"), by("bob", "everyone")], [true, true, false, false]);
});

test("a name is completed after @, but not in an address", () => {
  deepEqual(["Hello @bo", "@", "(@bo", "bob@ex", "@bob ", "bob"].map(begunMention), ["bo", "", "bo", undefined, undefined, undefined]);
  deepEqual(matchingNames(["Bob", "bobby", "ann"], "bO"), ["Bob", "bobby"]);
});

test("cells of a spreadsheet are pasted as text, and files as files", () => {
  const pasted = (text: string, ...names: string[]) => {
    const data = { files: names.map((name) => new File(["x"], name)), getData: () => text };
    return filesIn(data as unknown as DataTransfer).length;
  };
  deepEqual([pasted("apples\t3", "image.png"), pasted("", "image.png"), pasted("a.txt\rb.txt", "a.txt", "b.txt"), pasted("text")], [0, 1, 2, 0]);
});
