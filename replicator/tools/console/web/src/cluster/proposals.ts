// The changes of one member, which both its details and the tab Operate offer.

import type { Proposal } from "../view/command";

export const promotion = (name: string): Proposal => ({
  title: `Give ${name} a vote`,
  command: ["member", "promote", name],
  text: "The node then counts for the majority, so writes may wait for it.",
});

export const transfer = (name: string): Proposal => ({ title: `Make ${name} the primary`, command: ["member", "transfer", name], text: "No request is lost." });

export const removal = (name: string): Proposal => ({
  title: `Remove ${name} for good`,
  command: ["member", "remove", name],
  text: "No request is lost. Stop the node afterwards.",
  isDangerous: true,
});
