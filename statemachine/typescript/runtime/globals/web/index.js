// The classes of the Fetch and DOM standards that a service has.

export { AbortController, AbortSignal, CustomEvent, Event, EventTarget } from "./events.js";
export { Blob, File, FormData } from "./forms.js";
export { Headers } from "./headers.js";
export { Request, Response } from "./messages.js";
