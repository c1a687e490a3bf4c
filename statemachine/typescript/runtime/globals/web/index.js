// The classes of the Fetch and DOM standards that a service has.

export { AbortController, AbortSignal, CustomEvent, Event, EventTarget } from "./events.js";
export { Headers } from "./headers.js";
export { FormData, Request, Response } from "./messages.js";
