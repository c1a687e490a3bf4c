// Holds the content of the files in drafts and outboxes. The local storage is too small, so it is in IndexedDB.

import { signal } from "@preact/signals";
import { createStore, delMany, get, keys, set } from "idb-keyval";

import { randomName } from "../hex";
import { Queue } from "../queue";

/** A file that isn't sent yet, without its content. */
export interface LocalFile {
  key: string;
  name: string;
  type: string;
  size: number;
  /** Size of the photo before it was scaled down. Not set if the file is unchanged. */
  originalSize?: number;
}

/** Whether the browser has failed to store a draft, an outbox or a file, so that a reload would lose it. */
export const hasStorageFailed = signal(false);

const database = createStore("chat.files", "files");
const inMemory = new Map<string, Blob>();
/** Serializes the writes and deletions. */
const queue = new Queue();

/**
 * Holds a file's content. Store the result synchronously, or `collectFiles` deletes the content. Without `isPersistent`,
 * the content is only in memory, because IndexedDB outlasts the tab.
 */
export function holdFile(file: File, isPersistent: boolean): LocalFile {
  const key = randomName();
  inMemory.set(key, file);
  // Copy the bytes: a stored `File` may only refer to a path, whose content can change.
  if (isPersistent) queue.run(async () => set(key, await file.arrayBuffer(), database)).catch(() => (hasStorageFailed.value = true));
  return { key, name: file.name, type: file.type, size: file.size };
}

/** Returns a file's content, or undefined if the browser no longer has it. */
export async function contentOf({ key }: LocalFile): Promise<Blob | undefined> {
  if (inMemory.has(key)) return inMemory.get(key);
  const bytes = await queue.run(() => get<ArrayBuffer>(key, database)).catch(() => undefined);
  return bytes && new Blob([bytes]);
}

/** Deletes the files to which no stored value refers. */
export const collectFiles = () =>
  queue.run(async () => {
    // List the files first: another tab stores the reference to a file before its content.
    const held = await (async () => keys<string>(database))().catch(() => []);
    const stored = [localStorage, sessionStorage].flatMap((storage) => Object.values<string>(storage)).join();
    // After a failed write, some references are only in memory.
    if (!hasStorageFailed.value) for (const key of inMemory.keys()) if (!stored.includes(key)) inMemory.delete(key);
    const unused = held.filter((key) => !stored.includes(key));
    if (unused.length > 0) await delMany(unused, database);
  });
