import { start, test } from "replicator/test";

import cases from "./judge-cases.json";
import { serve } from "./judge-service";

test("logs the outcomes of all cases", async () => {
  // `start` runs the module of app.ts. An import of that file would build the program a second time.
  const service = start(serve({}));
  const outcomes: Record<string, object> = {};
  for (const name of cases) {
    const outcome = await service.anonymous.run({ name }).then(
      (value) => ({ value }),
      (error) => ({ error: error.message }),
    );
    outcomes[name] = { ...outcome, logs: await service.logs() };
  }
  console.log(JSON.stringify(outcomes));
});
