// Single-use tickets that the tabs of a browser share. They are in IndexedDB, because its transactions are atomic across
// tabs and can be flushed to disk, unlike writes to the local storage. After any failure, a ticket counts as used.

import { createStore, update, type UseStore } from "idb-keyval";

import { pause } from "../net/nodes";

/** How long `redeemTicket` waits for IndexedDB, where a suspended tab's transaction may block it. */
const REDEEM_MS = 5_000;
/** Maximum number of valid tickets. A further ticket invalidates the oldest. */
const TICKETS_MAX = 1_000;

const database = createStore("chat.tickets", "tickets");

/** Like `database`, but a transaction completes only when it is on disk. idb-keyval has no option for that. */
const durable: UseStore = (mode, use) =>
  database("readonly", ({ name, transaction: { db } }) => use(db.transaction(name, mode, { durability: "strict" }).objectStore(name)));

const updateTickets = async (change: (valid: string[]) => string[]): Promise<void> => update<string[]>("valid", (valid = []) => change(valid), durable);

/** Creates a ticket in the background. `name` must be unique. */
export function issueTicket(name: string): void {
  updateTickets((valid) => [...valid, name].slice(-TICKETS_MAX)).catch(() => {});
}

/** Invalidates a ticket. Returns true at most once for each ticket, across all tabs and crashes of the browser. */
export function redeemTicket(name: string): Promise<boolean> {
  let wasValid = false;
  const committed = updateTickets((valid) => {
    wasValid = valid.includes(name);
    return valid.filter((other) => other !== name);
  });
  return Promise.race([committed.then(() => wasValid, () => false), pause(REDEEM_MS).then(() => false)]);
}
