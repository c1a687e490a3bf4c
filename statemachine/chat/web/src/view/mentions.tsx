// Completes the names of group members after "@".

import type { ComponentChildren, RefObject } from "preact";
import { useState } from "preact/hooks";

import type { Place } from "../chat/change";
import type { Chat } from "../chat/chat";
import { begunMention, EVERYONE, matchingNames } from "../chat/mentions";
import { Avatar } from "./avatar";
import { useLoad } from "./load";
import { Name } from "./text";

const LIST_ID = "mentions";

interface Mentions {
  /** The list of names, if a mention is being typed. */
  list: ComponentChildren;
  /** Attributes and listeners for the text field. */
  field: object;
  /** Updates the list after an input. */
  look: () => void;
  /** Handles a key. Returns whether the list has used it. */
  press: (event: KeyboardEvent) => boolean;
}

/** Completes mentions in a text field. Only groups have them. */
export function useMentions(chat: Chat, { id: conversation, isGroup }: Place, input: RefObject<HTMLTextAreaElement | null>, change: (text: string) => void): Mentions {
  const [begun, setBegun] = useState<string>();
  const [place, setPlace] = useState(0);
  const isOpen = begun !== undefined;
  const { value: names = [], status } = useLoad([isOpen], async () => {
    if (!isOpen) return [];
    const { accounts } = await chat.client.query({ case: "listMembers", value: { conversation } }, "accounts");
    return [...accounts.filter((name) => name !== chat.account), EVERYONE];
  });
  if (!isGroup) return { list: null, field: {}, look: () => {}, press: () => false };

  const found = isOpen ? matchingNames(names, begun) : [];
  const look = () => {
    const { value, selectionStart, selectionEnd } = input.current!;
    setBegun(selectionStart === selectionEnd ? begunMention(value.slice(0, selectionStart)) : undefined);
    setPlace(0);
  };
  const complete = (name: string) => {
    const field = input.current!;
    const end = field.selectionStart;
    field.setRangeText(`${name} `, end - begun!.length, end, "end");
    change(field.value);
    setBegun(undefined);
    field.focus();
  };
  const press = (event: KeyboardEvent) => {
    if (found.length === 0) return false;
    if (event.key === "ArrowDown") setPlace((place + 1) % found.length);
    else if (event.key === "ArrowUp") setPlace((place + found.length - 1) % found.length);
    else if ((event.key === "Enter" && !event.shiftKey) || event.key === "Tab") complete(found[place]);
    else if (event.key === "Escape") setBegun(undefined);
    else return false;
    event.preventDefault();
    event.stopPropagation();
    return true;
  };
  const list = found.length > 0 && (
    <ul class="mentions" id={LIST_ID} role="listbox" aria-label="People to mention">
      {found.map((name, index) => (
        <li
          key={name}
          id={`${LIST_ID}-${index}`}
          role="option"
          aria-selected={index === place}
          onPointerDown={(event) => (event.preventDefault(), complete(name))}
        >
          <Avatar name={name} isGroup={name === EVERYONE} showsPresence />
          <Name of={name} />
          {name === EVERYONE && <small>all members</small>}
        </li>
      ))}
    </ul>
  );
  const field = {
    onKeyUp: ({ key }: KeyboardEvent) => key.startsWith("Arrow") && found.length === 0 && look(),
    onClick: look,
    onBlur: () => setBegun(undefined),
    "aria-autocomplete": "list",
    "aria-controls": found.length > 0 ? LIST_ID : undefined,
    "aria-activedescendant": found.length > 0 ? `${LIST_ID}-${place}` : undefined,
  };
  return { list: list || (isOpen && status), field, look, press };
}
