import "./browser";

import { deepEqual, equal } from "node:assert/strict";
import { execFileSync } from "node:child_process";
import { mkdtempSync, rmSync, writeFileSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import { test } from "node:test";

import { create } from "@bufbuild/protobuf";

import { lineOf } from "../src/chat/export-format";
import { zip } from "../src/chat/zip";
import { MessageSchema } from "../src/generated/chat/v1/chat_pb";

test("another program reads the archive", async () => {
  const folder = mkdtempSync(join(tmpdir(), "zip-"));
  const entries = [
    { name: "messages.txt", content: new Blob(["Café\n"]), date: new Date(2026, 4, 3, 14, 5, 6) },
    { name: "files/17 日本.bin", content: new Blob([new Uint8Array(100_000).fill(200)]), date: new Date(2026, 0, 1) },
  ];
  writeFileSync(join(folder, "a.zip"), new Uint8Array(await (await zip(entries)).arrayBuffer()));
  const script = `import sys, zipfile
archive = zipfile.ZipFile(sys.argv[1])
assert archive.testzip() is None
for entry in archive.infolist(): print(entry.filename, entry.file_size, *entry.date_time)`;
  const listed = execFileSync("python3", ["-c", script, join(folder, "a.zip")], { encoding: "utf8", env: { PYTHONIOENCODING: "utf-8", PATH: process.env.PATH } });
  rmSync(folder, { recursive: true });
  deepEqual(listed.trim().split("\n"), ["messages.txt 6 2026 5 3 14 5 6", "files/17 日本.bin 100000 2026 1 1 0 0 0"]);
});

test("a line of an export has the reply, the file, the edit and the reactions", () => {
  const message = create(MessageSchema, {
    ...{ id: 17n, from: "ann", text: "Look\nhere", timeUs: 1_700_000_000_000_000n, editedUs: 1n },
    ...{ file: { name: "a.png", mediaType: "image/png", bytes: 2_048n }, replyTo: { from: "bob", text: "Where?\nTell me" } },
    reactions: [{ from: "bob", reaction: "+" }],
  });
  equal(lineOf(message), '2023-11-14 22:13:20 #17 ann: (answers bob: "Where?") [file a.png, image/png, 2.0 KiB] Look\n    here (edited) [+ bob]');
});
