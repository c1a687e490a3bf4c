import { useState } from "preact/hooks";

import type { Chat } from "../chat/chat";
import { findAccounts } from "../chat/search";
import { Avatar } from "./avatar";
import { useLimit, useLoad } from "./load";
import { Name, visible } from "./text";

const PAGE = 50;

interface Props {
  chat: Chat;
  chosen: readonly string[];
  choose: (names: readonly string[]) => void;
  /** Accounts that can't be chosen. */
  without: readonly string[];
}

/** A list to search accounts by name, and to choose some of them. */
export function People({ chat, chosen, choose, without }: Props) {
  const [typed, setTyped] = useState("");
  const sought = typed.trim();
  const [limit, more] = useLimit(sought, PAGE);
  const find = () => findAccounts(chat.client, sought, limit, (name) => !without.includes(name));
  const { value: found, isDone, status } = useLoad([sought], find, { revision: limit });
  const toggle = (name: string) => choose(chosen.includes(name) ? chosen.filter((other) => other !== name) : [...chosen, name]);
  const shown = [...new Set([...chosen, ...(found?.names ?? [])])].filter((name) => !without.includes(name));
  return (
    <>
      <input type="search" value={typed} onInput={(event) => setTyped(event.currentTarget.value)} placeholder="Find people by name" aria-label="Find people by name" autofocus />
      <ul class="people">
        {shown.map((name) => (
          <li key={name}>
            <label>
              <input type="checkbox" checked={chosen.includes(name)} onChange={() => toggle(name)} />
              <Avatar name={name} showsPresence />
              <Name of={name} />
            </label>
          </li>
        ))}
        {found?.isCut && (
          <li class="hint">
            These are the first {found.names.length} names. {more}
          </li>
        )}
      </ul>
      {status}
      {isDone && found?.names.length === 0 && <p class="hint">{sought ? `Nobody else here is called ${visible(sought)}.` : "There is nobody else to choose."}</p>}
    </>
  );
}
