// Locks that the tabs of a browser share, and that end with their tab. Only pages that were loaded over https: or from
// this machine have Web Locks. Other pages ask each other on a channel, where a suspended tab seems to be closed.

import { randomName } from "../hex";

/** How long other tabs may take to say that they hold a lock. */
const ANSWER_MS = 500;
/** How long `tryLock` holds a lock. Each tab caches the local storage, and must have seen the holder's changes by then. */
const HOLD_MS = 5_000;

const hasWebLocks = () => navigator.locks !== undefined;

/** Holds a lock until the returned function is called. */
export function holdLock(name: string): () => void {
  if (hasWebLocks()) {
    const { promise, resolve } = Promise.withResolvers<void>();
    void navigator.locks.request(name, {}, () => promise);
    return resolve;
  }
  const channel = new BroadcastChannel(name);
  channel.onmessage = ({ data }) => data !== "open" && channel.postMessage("open");
  return () => channel.close();
}

/** Takes a lock for `HOLD_MS`. Returns false if it is held already. */
export function tryLock(name: string): Promise<boolean> {
  const { promise, resolve } = Promise.withResolvers<boolean>();
  if (hasWebLocks()) {
    void navigator.locks.request(name, { ifAvailable: true }, (lock) => {
      resolve(lock !== null);
      return lock && new Promise((release) => setTimeout(release, HOLD_MS));
    });
    return promise;
  }
  // Of the tabs that ask at the same time, the one with the lowest ticket wins. Release 0.8 only answers "open?".
  const [channel, ticket] = [new BroadcastChannel(name), randomName()];
  let isHeld = false;
  const timer = setTimeout(() => {
    resolve((isHeld = true));
    setTimeout(() => channel.close(), HOLD_MS);
  }, ANSWER_MS);
  channel.onmessage = ({ data }) => {
    if (data === "open?" || (isHeld && data === "open")) return;
    if (isHeld || (data !== "open" && ticket < data)) return channel.postMessage(isHeld ? "open" : ticket);
    clearTimeout(timer);
    channel.close();
    resolve(false);
  };
  for (const question of ["open?", ticket]) channel.postMessage(question);
  return promise;
}
