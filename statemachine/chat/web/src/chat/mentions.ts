// Mentions such as `@bob`, which the servers find in the texts of groups.

import type { Message } from "../generated/chat/v1/chat_pb";

/** The name that stands for all members of a group. */
export const EVERYONE = "everyone";
/** Maximum number of names that are proposed for a mention. */
const PROPOSED_MAX = 6;

/** Whether a message of another account mentions this one. */
export const isMentioned = (account: string, { mentions, from }: Message) =>
  from !== account && mentions.some((name) => name === account || name === EVERYONE);

/** Returns what was typed of a name before the cursor, such as `bo` for "Hello @bo". Undefined if it isn't a mention. */
export const begunMention = (before: string) => /(?:^|[^\p{L}\p{N}])@([^\s@]*)$/u.exec(before)?.[1];

/** Returns the names that begin with a text, in any case. */
export function matchingNames(names: readonly string[], begun: string) {
  const sought = begun.toLowerCase();
  return names.filter((name) => name.toLowerCase().startsWith(sought)).slice(0, PROPOSED_MAX);
}
