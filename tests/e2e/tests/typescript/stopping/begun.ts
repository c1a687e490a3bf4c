import { expect, start } from "replicator/test";

import app from "./app";
import { SERVER } from "./effects";

/** Starts a service, and in it the run "it" of a workflow in scripts.ts. */
export async function begun(name: string, text?: string) {
  const service = start(app);
  const ann = service.anonymous;
  await ann.begin({ name, text });
  const pending = async () => (await service.fetches()).map(({ url }) => url.slice(SERVER.length));
  async function answer(path: string, status = 200) {
    expect(await pending()).toEqual([path]);
    await (await service.fetches())[0].answer({ status });
  }
  return { service, ann, pending, answer };
}
