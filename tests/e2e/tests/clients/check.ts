// Books 200 seats while nodes are killed, and checks that the event for each seat arrives once and in order.
import { Hall, Refused } from "./index.js";

declare const process: { argv: string[] };

const hall = new Hall(process.argv[2] ?? "");
const seats = Array.from({ length: 200 }, (_, at) => `${Math.floor(at / 10) + 1}-${(at % 10) + 1}`);
const events = await hall.subscribe("seats");
const free: number[] = [];
const stop = hall.free.watch((left) => free.push(Number(left)));
const heard = (async () => {
  const all: string[] = [];
  for await (const { event } of events) {
    all.push(event.Changed.seat);
    if (all.length === seats.length) break;
  }
  return all;
})();
for (const seat of seats) {
  const { name } = await hall.book({ seat, name: "ann" });
  if (name !== "ann") throw new Error(`${seat} is ${name}'s`);
  console.log(seat);
}
const order = await heard;
if (order.join() !== seats.join()) throw new Error(`events came otherwise: ${order.join()}`);
if (Object.keys(await hall.seats()).length !== seats.length) throw new Error("seats are missing");
const rows = await hall.rows();
const holder: string | undefined = rows[20]?.find(([place]) => place === 10)?.[1];
if (holder !== "ann") throw new Error(`seat 20-10 is ${holder}'s`);
while (free.at(-1) !== 800) await new Promise((resolve) => setTimeout(resolve, 10));
if (free.some((left, at) => left >= (free[at - 1] ?? 1001))) throw new Error(`it went back in time: ${free.join()}`);
stop();
const refused = await hall.book({ seat: "1-1", name: "bob" }).catch((error: unknown) => error);
if (!(refused instanceof Refused) || refused.error !== "taken") throw new Error(`not refused: ${String(refused)}`);
console.log("all is well");
