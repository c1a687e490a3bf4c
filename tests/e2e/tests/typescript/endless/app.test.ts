// Each of these tests fails.
import { start, test } from "replicator/test";

import app from "./app";

for (const name of ["loop", "arithmetic", "regex", "sort", "library", "job", "statement", "report"] as const) {
  test(name, async () => void (await start(app).anonymous[name]()));
}
