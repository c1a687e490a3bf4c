import { expect, start, test } from "replicator/test";
import app from "./app";

test("rows as JSON have the values and errors of rows as objects", async () => {
  const desk = start(app);
  expect(await desk.anonymous.differences()).toEqual([]);
  expect(await desk.anonymous.texts()).toBe("[]");
});

test("a workflow's replay gets the JSON that it has read", async () => {
  const desk = start(app);
  await desk.sql`insert into ticket (text) values ('a')`;
  await desk.anonymous.begin();
  await desk.advance({ seconds: 0.5 });
  await desk.sql`update ticket set text = 'b'`;
  await desk.advance({ seconds: 1 });
  expect(JSON.parse(await desk.anonymous.texts())).toEqual([
    { id: 1, text: "b" },
    { id: 2, text: '["a"]' },
  ]);
});
