import assert from "node:assert/strict";
import { test } from "node:test";

import { Tabs } from "../tabs.js";
import { settle } from "./nodes.js";

/** Web Locks with a single name. */
const locks = {
  waiting: [],
  holder: undefined,
  request(_, { steal }, callback) {
    return new Promise((resolve, reject) => {
      const hold = async () => {
        const own = (this.holder = { reject });
        resolve(await callback());
        if (this.holder !== own) return; // Another tab has stolen the lock.
        this.holder = undefined;
        this.waiting.shift()?.();
      };
      if (steal) this.holder?.reject(new DOMException("stolen", "AbortError"));
      if (steal || !this.holder) queueMicrotask(hold);
      else this.waiting.push(hold);
    });
  },
};

/** Delivers messages to the other tabs, unless they are frozen. */
class Channel {
  static all = [];
  isFrozen = false;
  constructor() {
    Channel.all.push(this);
  }
  close() {
    Channel.all.splice(Channel.all.indexOf(this), 1);
  }
  postMessage(data) {
    for (const other of Channel.all) if (other !== this && !other.isFrozen) queueMicrotask(() => other.onmessage({ data }));
  }
}

/** Opens a tab, which says in `did` what its connection has to do. */
async function open() {
  const did = [];
  const tabs = new Tabs("page", {
    lead: (signal) => {
      did.push("lead");
      return new Promise((resolve) => signal.addEventListener("abort", () => resolve(did.push("stop"))));
    },
    receive: ({ isBack }) => isBack && did.at(-1) === "lead" && tabs.post({}),
    comeBack: () => (did.push("come back"), tabs.post({ isBack: true })),
    look: () => {},
    leave: () => {},
  });
  tabs.start();
  await settle();
  return did;
}

/** Simulates a browser with these Web Locks. */
function simulateBrowser(locks) {
  Object.defineProperty(globalThis, "navigator", { value: { locks }, configurable: true });
  Object.assign(globalThis, { document: { hidden: false, addEventListener() {} }, addEventListener() {}, BroadcastChannel: Channel });
}

test("tab reads the stream itself if the browser refuses the channel to the other tabs", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "Date"] });
  simulateBrowser(locks);
  globalThis.BroadcastChannel = function refused() {
    throw new DOMException("The operation is insecure.", "SecurityError");
  };
  assert.deepEqual(await open(), ["lead"]);
});

test("tab reads the stream itself if the browser refuses Web Locks", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "Date"] });
  let requests = 0;
  simulateBrowser({
    request: () => {
      requests += 1;
      return requests < 9 ? Promise.reject(new DOMException("The request was denied.", "SecurityError")) : new Promise(() => {});
    },
  });
  assert.deepEqual(await open(), ["come back", "lead"]);
  assert.equal(requests, 1);
});

test("tab that somebody looks at replaces a frozen leader tab, which then asks for what it has missed", async (t) => {
  t.mock.timers.enable({ apis: ["setInterval", "Date"] });
  simulateBrowser(locks);
  const seconds = async (count) => {
    for (let second = 0; second < count; second += 1) {
      t.mock.timers.tick(1_000);
      await settle();
    }
  };
  const [first, second] = [await open(), await open()];
  await seconds(30);
  assert.equal(first.at(-1), "lead");
  assert.ok(!second.includes("lead"), "a leader tab that answers keeps the lock");
  Channel.all[0].isFrozen = true;
  await seconds(12);
  assert.equal(second.at(-1), "lead");
  assert.deepEqual(first.slice(-2), ["stop", "come back"]);
});
