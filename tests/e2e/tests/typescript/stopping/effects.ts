// What the workflows of these tests can do to the outside.

import { sql, t } from "replicator";
import { signal } from "replicator/workflows";

export const MINUTE_MS = 60_000;
export const SERVER = "https://a.example/";
export const number = signal("number", t.int);
export const note = (text: unknown) => void sql`insert into notes values (${String(text)})`.run();

export async function post(path: string) {
  const response = await fetch(SERVER + path, { method: "POST" });
  if (!response.ok) throw new Error(`status ${response.status}`);
}
