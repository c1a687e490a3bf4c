// Finds out whether a change was executed although no response arrived, by its trace: the message or the group notice
// that it adds. A change without a trace is idempotent, so the outbox just repeats it.

import { type ChangeCursor, ChangeKind, GroupChange, type Message } from "../generated/chat/v1/chat_pb";
import { Consistency } from "../generated/replicator/v1/client_pb";
import { fromHex, hex } from "../hex";
import { closeSession } from "../net/session";
import type { Change } from "./change";
import type { Client } from "./client";
import type { Entry } from "./outbox";

interface Finding {
  /** The entry's trace, if the change was executed. */
  trace?: Message;
  /** Otherwise, whether the change may have been executed all the same, because its trace may have been altered since. */
  isDoubtful?: boolean;
}

/** Closes the session of an entry's earlier attempt, so that it can execute nothing more, and searches the feed for the trace. */
export async function findEarlierAttempt(client: Client, account: string, entry: Entry): Promise<Finding> {
  const { change, place, session, sentAfter = 0n, logIndex = 0n } = entry;
  if (!session) return {};
  await closeSession(fromHex(session));
  if (session === hex(client.session.id)) await client.renew(client.session);
  if (!traceOf(change)) return {};
  const isCreation = change.kind === "createGroup";
  const name = isCreation ? change.name : place.name;
  let after: Pick<ChangeCursor, "messageId" | "logIndex"> = { messageId: sentAfter, logIndex };
  for (let isDoubtful = false; ; ) {
    // Linearizable, because a lagging replica may lack what the session has executed just before it was closed.
    const page = await client.query({ case: "listChanges", value: { after, pageSize: 1_000 } }, "changes", Consistency.LINEARIZABLE);
    const ids = place.id ? [place.id] : page.conversations.filter((about) => about.name === name && about.isGroup === isCreation).map(({ id }) => id);
    for (const { kind, conversation, messageId, message, account: author } of page.changes) {
      const isThere = ids.includes(conversation);
      const isTrace = kind === ChangeKind.NEW && message !== undefined && isTraceOf(entry, message, account);
      if (isTrace && isThere) return { trace: message };
      // The user may have renamed or left a new group, and a full chat stores no notices.
      if (isCreation) isDoubtful ||= isThere || isTrace || kind === ChangeKind.LEFT;
      const isAltered = kind === ChangeKind.DELETED || Boolean(message?.editedUs);
      if (change.kind === "post") isDoubtful ||= isThere && isAltered && author === account && messageId > sentAfter;
    }
    if (!page.more) return { isDoubtful };
    after = page.next!;
  }
}

/** Whether a message of the entry's conversation is the entry's trace. */
export const isTraceOf = ({ change, session, sentAfter = 0n }: Entry, message: Message, account: string) =>
  session !== undefined && message.id > sentAfter && message.from === account && traceOf(change)?.(message) === true;

/** Returns a test for the trace of a change, among the user's later messages. Undefined if the change has no trace. */
function traceOf(change: Change): ((message: Message) => boolean) | undefined {
  const isNotice = (kind: GroupChange, accounts: string[]) => (message: Message) =>
    message.notice?.change === kind && message.notice.accounts.every((account) => accounts.includes(account));
  switch (change.kind) {
    case "post":
      return ({ notice, text, file }) => !notice && text === change.text && file?.name === change.file?.name;
    case "createGroup":
      return isNotice(GroupChange.CREATED, change.members);
    case "renameGroup":
      return ({ notice }) => notice?.change === GroupChange.RENAMED && notice.name === change.name;
    case "invite":
      return isNotice(GroupChange.ADDED, change.accounts);
    case "removeMember":
      return isNotice(GroupChange.REMOVED, [change.account]);
    case "setAdmin":
      return isNotice(change.isAdmin ? GroupChange.APPOINTED : GroupChange.DISMISSED, [change.account]);
    default:
      return undefined;
  }
}
