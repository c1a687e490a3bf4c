import { expect, start, test } from "replicator/test";
import app from "./app";

test("a visitor is no user, also in a workflow", async () => {
  const rooms = start(app);
  const [visitor, caller] = [rooms.as("login:1"), [null, "login:1"]];
  expect(await visitor.who()).toEqual(caller);
  const id = await visitor.begin();
  await rooms.advance({ seconds: 1 });
  expect(await visitor.progress({ id })).toEqual({ status: "done", user: null, visitor: "login:1", result: caller });
});

test("a token for reading can't write", async () => {
  const [rooms, claims] = [start(app), { tenant: "north" }];
  const reader = await rooms.logIn("openid:https://id.example#7", { claims, scopes: ["rooms:read"] });
  const writer = await rooms.logIn("openid:https://id.example#7", { claims, scopes: ["rooms:write"] });
  await writer.book();
  expect(await reader.role()).toBe("program");
  await expect(reader.book()).rejects.toThrow("may only read");
  expect((await rooms.fetch("/api", { method: "POST", caller: reader })).status).toBe(403);
});
