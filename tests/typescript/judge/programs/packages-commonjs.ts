// Calls popular packages that are CommonJS.

import day from "dayjs";
import isoWeek from "dayjs/plugin/isoWeek";
import isEqual from "fast-deep-equal";
import _ from "lodash";
import groupBy from "lodash/groupBy";
import duration from "ms";
import Papa from "papaparse";
import { parse, stringify } from "qs";
import * as versions from "semver";
import checks from "validator";

day.extend(isoWeek);

export function dayjs() {
  const end = day("2026-12-31 10:00").add(2, "month");
  return [end.format("ddd, D MMM YYYY h:mm A Z"), end.isoWeek(), end.diff("2026-01-01", "day", true)];
}

export const fastDeepEqual = () => [isEqual({ a: [NaN, /b/] }, { a: [NaN, /b/] }), isEqual(new Date(0), new Date(1))];

export const lodash = () => [
  groupBy([1.5, 2.5, 1.25], Math.floor),
  _.merge({ a: [{ b: 1 }] }, { a: [{ c: 2 }] }),
  _.cloneDeep(new Map([[1, new Date(0)]])),
  _(["déjà vu", "XMLHttp"]).map(_.kebabCase).sortBy("length").value(),
  _.template("Dear <%- name %>")({ name: "<Ann>" }),
];

export const ms = () => [duration("1.5h"), duration(9e7, { long: true }), duration("soon")];

export function papaparse() {
  const { data, errors } = Papa.parse('name;price\n"a ""b""";1.5\nc', { header: true, dynamicTyping: true });
  return [data, errors, Papa.unparse(data)];
}

export const qs = () => [parse("a[b][]=1&a[b][]=%C3%A4&c"), stringify({ a: [1, { b: "ä " }], at: new Date(0) })];

export function semver() {
  const { gt, inc, maxSatisfying } = versions;
  return [gt("1.10.0", "1.9.0"), inc("1.2.3", "preminor", "rc"), maxSatisfying(["1.2.3", "1.4.0", "2.0.0"], "^1.2")];
}

export const validator = () => [
  ["ann@bücher.example", "ann@"].map((text) => checks.isEmail(text)),
  checks.isIBAN("DE89 3704 0044 0532 0130 00"),
  checks.normalizeEmail("A.nn+x@GMail.com"),
];
