import { Refusal } from "replicator";
import { expect, start, test } from "replicator/test";
import app from "./app";

test("calls have users and exact values", async () => {
  const desk = start(app);
  await expect(desk.anonymous.open({ text: "a" })).rejects.toThrow(Refusal);
  await expect(desk.as("ann").open({ text: "a" })).resolves.toBe(1);
  expect(await desk.anonymous.double({ number: 2n ** 61n + 1n })).toBe(2n ** 62n + 2n);
  const bytes = Uint8Array.of(0, 255);
  const rows = await desk.sql`select owner, ${bytes} as bytes, ${2n ** 62n + 1n} as big from ticket`;
  expect(rows).toEqual([{ owner: "certificate:test#ann", bytes, big: 2n ** 62n + 1n }]);
  expect(await start(app).anonymous.states()).toEqual([]);
});

test("timers run at their time, and fetches get their answers", async () => {
  const desk = start(app, { config: { url: "https://b.example/x" }, time: new Date("2031-05-01T00:00:00Z") });
  await desk.as("ann").open({ text: "a" });
  await desk.as("ann").open({ text: "b" });
  await desk.advance({ days: 1, hours: 23 });
  expect(await desk.fetches()).toHaveLength(0);
  await desk.advance({ days: 365 });
  expect(new Date().getUTCFullYear()).toBe(2032);
  const [first, second] = await desk.fetches();
  expect(first).toMatchObject({ method: "POST", url: "https://b.example/x" });
  expect(first.json()).toEqual({ at: "2031-05-03T00:00:00.000Z" });
  await first.answer({ body: "größer" });
  await second.fail("no route", { mayHaveArrived: false });
  await expect(first.answer()).rejects.toThrow("has an answer already");
  expect(await desk.sql`select state, text from ticket`).toEqual([
    { state: "told", text: "größer" },
    { state: "late", text: "b" },
  ]);
  expect((await desk.logs()).join()).toMatch(/no route.* false$/);
});

test("a failing timer names its line", async () => {
  const desk = start(app);
  await desk.as("ann").open({ text: "broken" });
  await expect(desk.advance({ days: 3 })).rejects.toThrow(/app\.ts:14.*the timer is broken/s);
});

test("webhooks need their signature", async () => {
  const desk = start(app);
  await desk.as("ann").open({ text: "a" });
  expect(await desk.webhook("paid", { form: { id: "1" }, unsigned: true })).toMatchObject({ status: 401 });
  const response = await desk.webhook("paid", { form: { id: "1" }, query: { by: "a b" } });
  expect([response.status, response.json()]).toEqual([200, { count: 1, by: "a b" }]);
});

test("logins and sessions reach the service", async () => {
  const desk = start(app);
  const ann = await desk.connect(await desk.logIn("openid:https://id.example#7", { name: "Ann" }));
  await ann.open({ text: "a" });
  await desk.disconnect(ann);
  const seen = ["openid:https://id.example#7 Ann", "connected", "disconnected"];
  expect(await desk.events("seen")).toEqual(seen.map((what) => ({ Seen: { what } })));
  expect(await desk.events("seen")).toEqual([]);
});

test("each assertion can fail", () => {
  const failing = [
    () => expect(0).toBe(-0),
    () => expect<unknown>({ a: [1] }).toEqual({ a: [1, 2] }),
    () => expect<unknown>({ a: 1, b: 2 }).toEqual({ a: 1 }),
    () => expect<unknown>([]).toEqual({}),
    () => expect(new Map([[1, 2]])).toEqual(new Map([[1, 3]])),
    () => expect(new Date(1)).toEqual(new Date(2)),
    () => expect({ a: { b: 1 } }).toMatchObject({ a: { c: 1 } }),
    () => expect([{ a: 1 }]).not.toContain({ a: 1 }),
    () => expect("abc").toHaveLength(2),
    () => expect("abc").toMatch(/^b/),
    () => expect(1).toBeGreaterThan(1),
    () => expect(1n).toBeLessThan(1),
    () => expect(undefined).toBeNull(),
    () => expect(null).toBeUndefined(),
    () => expect("").toBeTruthy(),
    () => expect(() => 1).toThrow(),
    () => expect(() => JSON.parse("{")).toThrow(RangeError),
  ];
  for (const assertion of failing) {
    let message = "";
    try {
      assertion();
    } catch (error) {
      message = String(error);
    }
    if (!message.startsWith("Error: expected ")) throw new Error(`${assertion} gave "${message}"`);
  }
});
