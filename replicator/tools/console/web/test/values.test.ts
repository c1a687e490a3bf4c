import { deepEqual, equal } from "node:assert/strict";
import { test } from "node:test";

import { answerOf, fieldOf, type Method, requestOf } from "../src/data/methods";
import { append, Metrics, type NodeMetrics } from "../src/history/metrics";
import { visible } from "../src/logs/text";
import { describeValue, flagValue } from "../src/operate/limit-units";
import { answerText, eventText, type LoggedRequest, requestText } from "../src/requests/request";
import { inWords } from "../src/view/words";

const types = { Price: { type: "string", enum: ["full", "half"] } };
const book: Method = {
  name: "book",
  kind: "request",
  doc: "",
  arguments: [
    { name: "seat", schema: { type: "string" }, required: true },
    { name: "id", schema: { type: "integer" }, required: true },
    { name: "price", schema: { anyOf: [{ $ref: "#/$defs/Price" }, { type: "null" }] }, required: false },
    { name: "rows", schema: { type: "array" }, required: false },
    { name: "constructor", schema: { type: ["boolean", "null"] }, required: false },
    { name: "größe", schema: { type: ["string", "null"] }, required: false },
    { name: "code", schema: { anyOf: [{ type: "string" }, { type: "integer" }] }, required: false },
  ],
};

const request = (texts: Record<string, string>) => requestOf(book, types, new Map(Object.entries(texts)));

test("a form sends its required fields, and the optional ones that were filled in, as they were typed", () => {
  equal(request({ seat: '1"7', id: "9007199254740993", price: "" }), String.raw`{"book":{"seat":"1\"7","id":9007199254740993}}`);
  equal(request({ id: "1", rows: "[1, 2]", constructor: "false" }), '{"book":{"seat":"","id":1,"rows":[1, 2],"constructor":false}}');
  equal(request({ id: "1", größe: "null", code: '"7"' }), '{"book":{"seat":"","id":1,"größe":"null","code":"7"}}');
  deepEqual(fieldOf(book.arguments[4]!.schema, types), { kind: "boolean", choices: ["true", "false"] });
  deepEqual(fieldOf(book.arguments[2]!.schema, types), { kind: "text", choices: ["full", "half"] });
});

test("a form sends nothing if a number or JSON is mistyped", () => {
  for (const id of ["100.000", "100,000", ""]) deepEqual(request({ id }), new Error(`id: "${id}" is no integer.`));
  deepEqual(request({ id: "1", rows: "[1, 2,]" }), new Error('rows: "[1, 2,]" is no JSON.'));
});

test("answers of methods are values or reasons", () => {
  deepEqual(answerOf({ response: '{"ok":[7]}', log_index: 3 }), { value: [7] });
  deepEqual(answerOf({ response: '{"error":"taken"}' }), { error: "taken" });
  deepEqual(answerOf({ response: '{"error":{"Taken":7}}' }), { error: '{"Taken":7}' });
});

test("rates and quantiles leave out restarts and missing values", () => {
  const bucket = (le: string) => `took_bucket{part="queued",le="${le}"}`;
  const metrics = new Metrics([
    { node_id: "n1", times_ms: [10_100, 20_100, 30_100], series: { total: [5, 25, 5], [bucket("0.001")]: [0, 98, 98], [bucket("0.01")]: [0, 100, 100], [bucket("+Inf")]: [0, 100, 100] } },
    { node_id: "n2", times_ms: [20_300, 29_900], series: { total: [100, 110] } },
  ]);
  deepEqual(metrics.times, [10_000, 20_000, 30_000]);
  deepEqual(metrics.rate("total"), [null, 2, 1]);
  deepEqual(metrics.highest("total"), [5, 100, 110]);
  deepEqual(metrics.quantile("took", "queued", 0.99).map((value) => value?.toFixed(4)), [undefined, "0.0055", undefined]);
});

test("newer metrics join earlier ones, without repeated or old samples", () => {
  const earlier: NodeMetrics[] = [{ node_id: "n1", times_ms: [1, 2, 3], series: { a: [1, 2, 3] } }];
  const newer: NodeMetrics[] = [
    { node_id: "n1", times_ms: [3, 4], series: { a: [3, 4], b: [7, 8] } },
    { node_id: "n2", times_ms: [4], series: {} },
  ];
  deepEqual(append(earlier, newer, 2), [
    { node_id: "n1", times_ms: [2, 3, 4], series: { a: [2, 3, 4], b: [null, null, 8] } },
    { node_id: "n2", times_ms: [4], series: {} },
  ]);
});

test("limits are shown exactly, in units that their flags accept", () => {
  deepEqual([flagValue("request_bytes", 8 << 20), flagValue("later_bytes", 1_025), flagValue("session_ttl_ms", 90_000)], ["8 MiB", "1025 B", "90s"]);
  equal(flagValue("apply_fuel", 2n ** 64n - 1n), "18446744073709551615");
  equal(describeValue("memory_pages", 16_384), "16384 pages (1 GiB)");
});

test("described requests, events and times are shown in words", () => {
  equal(requestText({ method: "send", arguments: { to: "bob", text: "Hi", file: null, tags: [1, { a: 2n }] } } as LoggedRequest), "send (to: “bob”, text: “Hi”, tags: [1, {a: 2}])");
  equal(answerText({ outcome: "ok", answer: { id: 1 }, answer_hex: "0801" } as LoggedRequest), "id: 1");
  equal(eventText({ payload: '{"message":{"id":9}}' }), "message: {id: 9}");
  equal(eventText({ payload: "no JSON" }), "no JSON");
  equal(inWords(1_600_000_000_000_000, "sent_us"), "2020-09-13 12:26:40 UTC");
  deepEqual([inWords(1_500, "took_ms"), inWords(1_600_000_000_000, "id"), inWords(null), inWords([])], ["1500", "1600000000000", "", "[]"]);
});

test("requests of modules without methods show their readable parts", () => {
  const request = { outcome: "ok", request_hex: "0a290a05677565737412200ebf", answer: "\u001a\u0007\n\u0005guest" } as LoggedRequest;
  equal(requestText(request), "guest");
  equal(requestText({ request: "add x\n1" } as LoggedRequest), "add x\n1");
  equal(requestText({ request: '"^ \u0005guest\u0012UWelcome!' } as LoggedRequest), "guest · UWelcome!");
  equal(answerText(request), "guest");
  equal(requestText({ request_hex: "ff6162636465".repeat(25_600) } as LoggedRequest), "150 KiB of binary data");
  equal(answerText({ outcome: "refused", answer: "log in first" } as LoggedRequest), "refused: log in first");
});

test("control characters in a log line become text", () => {
  equal(visible("a\n\u001b[2J\u202eä"), String.raw`a\n\u001b[2J\u202e` + "ä");
});
