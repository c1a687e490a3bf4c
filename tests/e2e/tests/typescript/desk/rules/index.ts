import limits from "./limits.json" with { type: "json" };

export enum State {
  Late = "late",
  Told = "told",
  Paid = "paid",
}

export const replyMs: number = limits.replyHours * 3_600_000;
