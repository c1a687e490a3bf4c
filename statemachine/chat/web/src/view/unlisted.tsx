// Drafts and changes whose conversation isn't listed: the user was removed from the group, or it has no message yet.

import { go } from "../app";
import type { Place } from "../chat/change";
import type { Chat } from "../chat/chat";
import { isEmpty, joined } from "../chat/drafts";
import { Avatar } from "./avatar";
import { Changes } from "./changes";
import { IconButton } from "./icons";
import { routeTo } from "./routes";
import { Name, visible } from "./text";

const UNNAMED = "A group";

/** Returns the route at which a draft or a change is shown. Undefined if it concerns no single conversation. */
export function routeOfPlace(chat: Chat, place: Place) {
  const about = chat.conversationAt(place);
  if (about) return `/c/${about.id}`;
  if (!place.id && !place.name) return undefined;
  return place.isGroup === false ? routeTo(place.name) : `/c/${place.id}`;
}

/** Returns the shown entries of the outbox that belong to a route. */
export const entriesAt = (chat: Chat, route: string | undefined) => chat.outbox.shown.value.filter(({ place }) => routeOfPlace(chat, place) === route);

const unlistedPlaces = (chat: Chat) =>
  [...chat.drafts.places(), ...chat.outbox.shown.value.map(({ place }) => place)].filter((place) => !chat.conversationAt(place));

/** Entries for the sidebar, through which the user finds such drafts and changes again. */
export function UnlistedRows({ chat }: { chat: Chat }) {
  if (!chat.isReady.value) return null;
  const places = new Map(unlistedPlaces(chat).map((place) => [routeOfPlace(chat, place), place]));
  return [...places].map(
    ([route, { name, isGroup }]) =>
      route && (
        <li key={route}>
          <button type="button" class="entry" onClick={() => go(route)}>
            <Avatar name={name} isGroup={isGroup} />
            <span class="name">
              <Name of={name || UNNAMED} />
            </span>
            <span class="preview failed">{isGroup ? "Not sent: you are no longer a member" : "Not sent yet"}</span>
          </button>
        </li>
      ),
  );
}

/** Stands in for a conversation that isn't listed. `former` is its last known version, if the page has shown it. */
export function Unlisted({ chat, id, former }: { chat: Chat; id: bigint; former?: Place }) {
  const route = `/c/${id}`;
  const place = former ?? unlistedPlaces(chat).find((place) => routeOfPlace(chat, place) === route);
  const name = place?.name || (place?.isGroup ? UNNAMED : "Conversation");
  return (
    <main class="conversation unlisted" aria-label={visible(name)}>
      <header class="bar">
        <IconButton icon="back" class="only-narrow" label="Back to all conversations" onClick={() => go("/")} />
        <div class="title">
          <h2>
            <Name of={name} />
          </h2>
        </div>
      </header>
      <div>
        <Closed chat={chat} place={{ id, name, isGroup: true }}>
          {place?.isGroup ? "You are no longer a member of this group." : "This conversation doesn't exist, or you aren't a member."}
        </Closed>
        <Changes chat={chat} entries={entriesAt(chat, route)} />
      </div>
    </main>
  );
}

/** Replaces the input field where the user can't write. Says why, and shows the draft, so that the user can copy it. */
export function Closed({ chat, place, children }: { chat: Chat; place: Place; children: string }) {
  const draft = chat.drafts.get(place);
  return (
    <div class="closed">
      <p role="status">{children}</p>
      {!isEmpty(draft) && (
        <>
          <label class="field">
            Your unsent text
            <textarea readOnly rows={4} dir="auto" value={joined(draft.text, draft.edit?.text, ...draft.files.map(({ name }) => name))} />
          </label>
          <button type="button" onClick={() => chat.drafts.discard(place)}>
            Discard
          </button>
        </>
      )}
    </div>
  );
}
