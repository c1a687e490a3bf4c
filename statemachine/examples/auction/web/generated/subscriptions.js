/** The subscriptions and live queries of a page, and which messages of the event stream are meant for them. */

/**
 * A subscription to a topic. `key` is random. `position` is the log position of the last event that was delivered, or
 * empty before the subscription has started.
 * @typedef {{
 *   key: string, topic: string, position: string,
 *   onData?: (event: unknown, position: string) => void, onStart?: () => void, onError?: (error: Error) => void,
 * }} TopicSubscription
 */
/**
 * A live query. `key` is random, and `request` is the query as JSON. `position` and `tag` are the log position and the
 * hash of the last result that was delivered, or empty before the first one.
 * @typedef {{
 *   key: string, request: string, position: string, tag: string,
 *   onData?: (answer: any, position: string) => void, onError?: (error: Error) => void,
 * }} LiveQuery
 */
/** @typedef {TopicSubscription | LiveQuery} Subscription */
/**
 * A message of the stream. `keys` are those of the subscriptions that the stream serves. `position` is empty if the
 * message has no log position. `host` is the host name of the node.
 * @typedef {{ keys: string[], position: string, kind: string, host: string, data: any }} Message
 */
/**
 * Says that a node refuses subscriptions. Those with the keys in `ended` end. The live queries in `failed` continue as
 * soon as a node permits it. `isMissed`: the cluster no longer has the events after the position of the subscriptions.
 * @typedef {{ ended: string[], failed: string[], why: string, isMissed: boolean }} Refusal
 */

/** Why a subscription ends if the cluster no longer has the events after its position. */
export const MISSED = "the cluster no longer has the events after the last one: load the state again, and subscribe anew";

/** Returns a random key for a subscription. */
export const subscriptionKey = () => String(Math.random());

/** Compares log positions, `LINEAGE/INDEX/ORDINAL`. A position of another lineage counts as newer. */
export function isNewer(/** @type {string} */ position, /** @type {string} */ than) {
  const [lineage, ...place] = position.split("/");
  const [otherLineage, ...other] = than.split("/");
  if (lineage !== otherLineage) return true;
  return (Number(place[0]) - Number(other[0]) || Number(place[1]) - Number(other[1])) > 0;
}

/** Whether a node refuses a topic because the cluster no longer has the events after the wanted log position. */
export const isMissed = (/** @type {any} */ answer) => ["CURSOR_EXPIRED", "LINEAGE_MISMATCH"].includes(answer.failed?.reason);

/** Returns the oldest log position of the subscriptions that have one, or an empty text. */
export function oldest(/** @type {TopicSubscription[]} */ subscriptions) {
  const positions = subscriptions.map(({ position }) => position).filter((position) => position);
  return positions.reduce((first, position) => (first && !isNewer(first, position) ? first : position), "");
}

/** Delivers a message to a subscription, if the stream serves the subscription, and the message is new for it. */
export function deliver(/** @type {Subscription} */ subscription, /** @type {Message} */ { keys, position, kind, data }) {
  if (!keys.includes(subscription.key)) return;
  if ("request" in subscription) {
    if (kind !== "result" || data.request !== subscription.request || data.tag === subscription.tag) return;
    if (subscription.position && !isNewer(data.id, subscription.position)) return;
    [subscription.position, subscription.tag] = [data.id, data.tag];
    subscription.onData?.(data.answer, data.id);
    return;
  }
  if (position && subscription.position && !isNewer(position, subscription.position)) return;
  if (position) subscription.position = position;
  if (subscription.position) subscription.onStart?.();
  if (kind === "topic" && data.topic === subscription.topic) subscription.onData?.(data.event, subscription.position);
}
