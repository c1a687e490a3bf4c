// Creates a ZIP archive. It isn't compressed, because most files that people send are compressed already.

import { Zip, ZipPassThrough } from "fflate";

export interface Entry {
  /** Path in the archive, with slashes. */
  name: string;
  content: Blob;
  date: Date;
}

export async function zip(entries: readonly Entry[]): Promise<Blob> {
  // Each chunk becomes a `Blob` at once, which the browser can move to its disk. An export may have gigabytes.
  const parts: Blob[] = [];
  const archive = new Zip((error, chunk) => {
    if (error) throw error;
    parts.push(new Blob([chunk as Uint8Array<ArrayBuffer>]));
  });
  for (const { name, content, date } of entries) {
    const file = new ZipPassThrough(name);
    file.mtime = date;
    archive.add(file);
    file.push(new Uint8Array(await content.arrayBuffer()), true);
  }
  archive.end();
  return new Blob(parts, { type: "application/zip" });
}
