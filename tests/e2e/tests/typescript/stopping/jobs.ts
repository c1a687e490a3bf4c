// Ten common jobs, as their authors would write them. The request `book/X` has the undo `undo/book/X`, and `hold/X`
// must be followed by `undo/hold/X` however its run ends.

import OpenAI from "openai";
import pLimit from "p-limit";
import pRetry from "p-retry";
import { refuse, t, timer } from "replicator";
import { type WorkflowContext, workflow } from "replicator/workflows";

import { MINUTE_MS, SERVER, note, number, post } from "./effects";

const openai = new OpenAI({ apiKey: "{secret:openai}", baseURL: SERVER });

async function book(cx: WorkflowContext, what: string) {
  await post(`book/${what}`);
  cx.undo(() => pRetry(() => post(`undo/book/${what}`)));
}

const refund = workflow({}, async (cx) => {
  await cx.sleep(MINUTE_MS);
  await post("undo/book/payment");
});

const saga = workflow({}, async (cx) => {
  await Promise.all([book(cx, "flight"), book(cx, "busy-car").catch(() => book(cx, "bike"))]);
  await post("book/payment");
  cx.undo(() => cx.run(refund, {}));
  await book(cx, "full-hotel").catch(() => refuse("the hotel is full"));
});

const billing = workflow({ month: t.int.optional() }, async (cx, { month = 1 }) => {
  if (month === 1) await post("book/access");
  cx.undo(() => post("undo/book/access"));
  try {
    await post(`busy-charge/${month}`).catch(() => cx.sleep(MINUTE_MS).then(() => post(`busy-charge/${month}`)));
  } catch {
    await post("debt-collector");
  }
  await cx.sleep(MINUTE_MS);
  await post(`statement/${month}`);
  if (month < 2) cx.start(billing, { month: month + 1 }, { id: cx.runId });
});

const approval = workflow({}, async (cx) => {
  await book(cx, "budget");
  const isApproved = async () => (await cx.peek(number)) > 0;
  for (const mail of ["ask", "remind"]) {
    await post(mail);
    if (await Promise.race([isApproved(), cx.sleep(MINUTE_MS)])) return post("pay");
  }
  refuse("expired");
});

const fanOut = workflow({}, async (cx) => {
  const limit = pLimit(2);
  await Promise.allSettled([1, 2, 3, 4, 5].map((seat) => limit(() => book(cx, `seat-${seat}`))));
});

const polling = workflow({}, async (cx) => {
  await post("hold/video");
  cx.atEnd(() => post("undo/hold/video"));
  while (!(await fetch(`${SERVER}busy-video`)).ok) await cx.sleep(MINUTE_MS);
  await post("publish");
});

const retrying = workflow({}, async (cx) => {
  await pRetry(() => book(cx, "busy-order"));
  await pRetry(() => post("busy-confirmation"));
});

const series = workflow({}, async (cx) => {
  for (const mail of ["hello", "full-tips", "bye"]) {
    try {
      await post(mail);
      await cx.sleep(MINUTE_MS);
    } catch (error) {
      note(error.message);
    }
  }
});

const part = workflow({ name: t.string }, async (cx, { name }) => {
  await post(`hold/${name}`);
  cx.atEnd(() => post(`undo/hold/${name}`));
  await post(`export/${name}`);
});

const schedule = workflow({}, async (cx) => {
  await Promise.all(["north", "south"].map((name) => cx.run(part, { name })));
  await post("report");
});
export const reportIsDue = timer({}, (cx) => void cx.start(schedule, {}, { id: "it", again: true }));

const queue = workflow({}, async (cx) => {
  for (let task; (task = await cx.waitFor(number, { timeoutMs: MINUTE_MS })) !== undefined;)
    await cx.run(part, { name: `task-${task}` });
});

const agent = workflow({}, async (cx) => {
  const tools = { table: () => book(cx, "table"), ask: () => cx.waitFor(number, { timeoutMs: MINUTE_MS }) };
  const messages = [{ role: "user", content: "Book a table." }];
  for (;;) {
    const { message } = (await openai.chat.completions.create({ model: "any", messages })).choices[0];
    if (!message.tool_calls) return post("mail");
    const [{ id, function: tool }] = message.tool_calls;
    messages.push(message, { role: "tool", tool_call_id: id, content: await tools[tool.name]().then(String, String) });
  }
});

export const jobs = {
  saga,
  billing,
  approval,
  fanOut,
  polling,
  retrying,
  series,
  schedule,
  queue,
  agent,
  refund,
  part,
};
