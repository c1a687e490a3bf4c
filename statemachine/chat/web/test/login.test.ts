// Registers, logs in and sets passwords against the real module.

import "./browser";

import { deepEqual, equal, rejects } from "node:assert/strict";
import { test } from "node:test";

import { fromBinary } from "@bufbuild/protobuf";

import { accountsFor, addDevice, logIn, logInAsDevice, needsInvitation, register } from "../src/account/login";
import { changePassword, recover, setRecoveryCode } from "../src/account/password";
import { readCode } from "../src/account/recovery";
import { Client, Refused } from "../src/chat/client";
import { ChatQuerySchema } from "../src/generated/chat/v1/chat_pb";
import { Session } from "../src/net/session";
import { Cluster, simulate } from "./cluster";

Object.assign(globalThis, { fetch: () => Promise.reject(new TypeError("this test has no network")) });

/** Runs `body` against a new cluster, and advances the virtual clock until it has ended. */
async function withCluster(config: string, body: (cluster: Cluster) => Promise<void>) {
  const advance = simulate(1);
  let hasEnded = false;
  const done = body(new Cluster(config)).finally(() => (hasEnded = true));
  done.catch(() => {}); // It is awaited below.
  while (!hasEnded) await advance(10);
  await done;
}

test("by default, registering needs an invitation", () =>
  withCluster("", async () => {
    await rejects(register("ann", "secret", ""), needsInvitation);
    await rejects(register("ann", "secret", "NOSUCHINVITATION"), needsInvitation);
  }));

test("before the login, the page looks up only literal names", () =>
  withCluster("registration=open", async (cluster) => {
    await register("bob", "secret", "");
    const patterns = new Set<string>();
    cluster.intercept = (query) => {
      const { action } = fromBinary(ChatQuerySchema, query);
      if (action.case === "listAccounts") patterns.add(action.value.pattern);
      return undefined;
    };
    const session = await Session.open();
    deepEqual(await accountsFor(session, "Bob"), ["bob", "Bob"]);
    for (const typed of ["", "\ufe0f", "b*", "bo?", "\uff0a"]) equal((await accountsFor(session, typed))[0], typed);
    deepEqual([...patterns], ["Bob"]);
  }));

test("a new password ends the other devices' logins, and keeps this one", () =>
  withCluster("registration=open", async () => {
    const login = await register("ann", "old", "");
    const [own, other] = [await addDevice(login), await addDevice(await logIn("ann", "old"))];
    await changePassword(new Client(login.session, login.again), "ann", "old", "new");
    equal((await logInAsDevice(own)).account, "ann");
    await rejects(logInAsDevice(other), Refused);
  }));

test("a recovery code works once", () =>
  withCluster("registration=open", async () => {
    const { session, again } = await register("ann", "forgotten", "");
    const code = readCode(await setRecoveryCode(new Client(session, again), "ann", "forgotten"))!;
    equal(await recover("Ann", code, "new"), "ann");
    await rejects(recover("ann", code, "newer"), /the recovery code is wrong/);
  }));

test("after a restore, the device's key is rejected, and the password works", () =>
  withCluster("registration=open", async (cluster) => {
    const device = await addDevice(await register("ann", "secret", ""));
    const { session, again } = await logInAsDevice(device);
    const restore = cluster.backUp();
    restore();
    await rejects(new Client(session, again).query({ case: "getAccount", value: {} }, "accountDetails"), Refused);
    equal((await logIn("ann", "secret")).account, "ann");
  }));
