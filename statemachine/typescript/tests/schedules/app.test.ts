import { expect, start, test } from "replicator/test";

import app from "./app";

const options = { config: { mailUrl: "a" }, time: new Date("2027-01-01T00:52:00Z") };

test("schedules run without a request, and keep their times in swaps", async () => {
  const shop = start(app, options);
  for (let minute = 1; minute <= 11; minute++) {
    await shop.advance({ minutes: 1 });
    await shop.swap();
  }
  expect(await shop.anonymous.runs()).toEqual(["poll a by null", "cleanUp", "poll a by null"]);
});

test("a method can't override a schedule", async () => {
  await expect(start(app, options).anonymous.hurry()).rejects.toThrow("stands in the service's code");
});
