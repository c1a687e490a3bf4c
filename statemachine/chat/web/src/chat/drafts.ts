// What the user has begun to write in each conversation. A draft survives a reload.

import type { Place, Quoted } from "./change";
import { collectFiles, type LocalFile } from "./local-files";
import { legacyDrafts, type Store } from "./store";

export interface Draft {
  text: string;
  files: readonly LocalFile[];
  replyTo?: Quoted;
  /** The message that is being edited, with its new text. The rest of the draft returns after the edit. */
  edit?: { messageId: bigint; text: string };
}

interface Stored extends Draft {
  place: Place;
  /** The lineage in which the draft's ids are valid. */
  lineage?: bigint;
}

const DRAFT = "draft ";
/** An account's draft is stored by name, because there is no conversation before the first message. */
const nameOf = ({ id, name, isGroup }: Place) => DRAFT + (isGroup ? `group ${id}` : name);

export const isEmpty = ({ text, files, replyTo, edit }: Draft) => !text && files.length === 0 && !replyTo && !edit;

/** Joins texts as lines, without empty or repeated ones. */
export const joined = (...texts: (string | undefined)[]) => [...new Set(texts)].filter(Boolean).join("\n");

export class Drafts {
  constructor(
    private readonly store: Store,
    private readonly lineage: bigint,
  ) {
    for (const { key, place: name } of legacyDrafts(store.account)) {
      const group = /^group (\d+)$/.exec(name);
      const place = group ? { id: BigInt(group[1]), name: "", isGroup: true } : { id: 0n, name, isGroup: false };
      const stored = store.get<Stored>(nameOf(place)) ?? { place, text: "", files: [] };
      if (store.set(nameOf(place), { ...stored, text: joined(stored.text, localStorage.getItem(key)!) })) localStorage.removeItem(key);
    }
  }

  get(place: Place): Draft {
    const stored = this.store.get<Stored>(nameOf(place));
    if (!stored) return { text: "", files: [] };
    const { text, files, replyTo, edit } = stored;
    // The ids of messages are void after a restore, and in the conversation with a new account of the same name.
    const areIdsValid = stored.lineage === this.lineage && stored.place.id === place.id;
    return areIdsValid ? { text, files, replyTo, edit } : { text: joined(text, edit?.text), files };
  }

  update({ id, name, isGroup }: Place, fields: Partial<Draft>) {
    const place = { id, name, isGroup };
    const before = this.get(place);
    const draft: Stored = { ...before, ...fields, place, lineage: this.lineage };
    this.store.set(nameOf(place), isEmpty(draft) ? undefined : draft);
    if (draft.files.length < before.files.length) void collectFiles();
  }

  discard(place: Place) {
    this.update(place, { text: "", files: [], replyTo: undefined, edit: undefined });
  }

  /** Returns the places that have a draft. */
  places(): Place[] {
    return this.store.namesAfter(DRAFT).flatMap((name) => this.store.get<Stored>(DRAFT + name)?.place ?? []);
  }
}
