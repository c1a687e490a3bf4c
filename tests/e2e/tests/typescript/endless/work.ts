// Functions that run out of fuel. ../../typescript.rs expects their lines.
import { sql, t } from "replicator";

export function nextWorkday(day: number, workdays: number[]) {
  while (!workdays.includes(day % 7)) day += 1;
}

export function withoutCalls() {
  let step = Math.abs(1);
  while (step > 0) step = (step % 7) + 1;
}

export const backtrack = () => /^(a+)+$/.test(`${"a".repeat(60)}b`);

export function sort() {
  [1, 2].sort((a, b) => {
    while (a !== b) [a, b] = [b, a];
    return 0;
  });
}

export function inLibrary() {
  const rows = Array.from({ length: 1000 }, () => ({}));
  for (;;) structuredClone(rows);
}

export async function afterAwait(step = 1) {
  await null;
  while (step > 0) step = (step % 7) + 1;
}

export function count() {
  const statement = sql`with recursive n(i) as (select ${1} union all select i + 1 from n) -- no limit
    select count(*) from n`;
  return statement.one(t.int);
}
