// The code of docs/guide/languages.md.

import { expect, test } from "replicator/test";

test("an invoice is in the language of its reader", () => {
  const [cents, dueMs] = [123_450, Date.UTC(2027, 0, 14, 23, 30)];
  const lines = ["en-US", "de-DE", "ja-JP"].map((locale) => {
    const total = (cents / 100).toLocaleString(locale, { style: "currency", currency: "EUR" });
    const day = new Date(dueMs).toLocaleDateString(locale, { dateStyle: "long", timeZone: "Europe/Berlin" });
    return `${total} ${day}`;
  });
  expect(lines).toEqual(["€1,234.50 January 15, 2027", "1.234,50\u00a0€ 15. Januar 2027", "€1,234.50 2027年1月15日"]);

  const dollars = new Intl.NumberFormat("en-US", { style: "currency", currency: "USD" });
  const exactly = (cents: bigint) => dollars.format(`${cents}e-2` as `${number}`);
  expect([-5n, 2n ** 63n].map(exactly)).toEqual(["-$0.05", "$92,233,720,368,547,758.08"]);

  expect(describeTickets(["A1", "A2", "A3"])).toBe("3 bilety: A1, A2 i A3");

  const names = ["Zoe", "Özlem", "anna", "Émile"];
  names.sort(new Intl.Collator("de").compare); // anna, Émile, Özlem, Zoe
  expect(names).toEqual(["anna", "Émile", "Özlem", "Zoe"]);
});

function describeTickets(seats: string[]) {
  const forms: Record<string, string> = { one: "bilet", few: "bilety", many: "biletów" };
  const tickets = `${seats.length} ${forms[new Intl.PluralRules("pl").select(seats.length)]}`;
  return `${tickets}: ${new Intl.ListFormat("pl").format(seats)}`; // 3 bilety: A1, A2 i A3
}
