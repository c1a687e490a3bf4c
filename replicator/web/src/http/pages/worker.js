// A service worker that keeps a page reachable if its own node is dead or cut off: it gets the page from another node.
// It stores nothing, so nobody sees an old version. A page may import this file into its own service worker.
//
// The node inserts `nodes`: the URLs of all nodes, or none if people reach them by one common address.

/** How long the page's own node may take to answer, before the others are asked too. */
const PATIENCE_MS = 3_000;
/** How long the other nodes may take to send a response's head. A frozen node accepts the connection, and never responds. */
const OTHERS_TIMEOUT_MS = 10_000;

const others = nodes.filter((node) => node !== location.origin);
/** Whether the page's own node hasn't answered, or can't serve. */
let isDead = false;
/** The other node that has answered last. */
let current = "";

addEventListener("install", () => skipWaiting());
addEventListener("activate", (event) => {
  // With this, the browser asks the node while it starts the worker.
  event.waitUntil(registration.navigationPreload?.[others.length > 0 ? "enable" : "disable"]());
  event.waitUntil(clients.claim());
});

addEventListener("fetch", (event) => {
  const { method, url, headers, mode } = event.request;
  if (others.length === 0 || method !== "GET" || !url.startsWith(registration.scope)) return;
  const path = url.split("#")[0].slice(registration.scope.length);
  const isFile = !path.startsWith("v1/");
  if (mode === "navigate") event.respondWith(isFile ? open(event, path) : preloaded(event));
  else if (isFile && !headers.has("range")) event.respondWith(load(event.request, path));
});

/** Returns the answer of the page's own node. The browser may have asked it already, and must not do so twice. */
async function preloaded(event) {
  const response = await event.preloadResponse;
  // Firefox gives a response of this type if the node is dead. Other browsers throw.
  return response && response.type !== "error" ? response : fetch(event.request);
}

/** Opens a page. */
async function open(event, path) {
  const own = preloaded(event);
  const response = await within(PATIENCE_MS, own).catch(() => undefined);
  isDead = response === undefined || isUnavailable(response);
  if (isDead) return Promise.any([own.then(served), elsewhere(path, "text/html")]).catch(() => own);
  // If something else has this address now, or the application has no page any more, this worker ends. It stays if the
  // node or a proxy can't serve the page for a moment, and says so by another page.
  const isDocument = response.status === 404 || (response.ok && response.headers.get("content-type")?.startsWith("text/html"));
  if (isDocument && !isPage(response)) registration.unregister();
  return response;
}

/** Gets a file for an open page. */
function load(request, path) {
  if (isDead) return elsewhere(path).catch(() => fetch(request));
  const own = fetch(request);
  return own.then(served).catch((error) => {
    if (request.signal.aborted) throw error; // The page no longer needs the file.
    return elsewhere(path).catch(() => own);
  });
}

/** Whether the node is starting, or is cut off from the others. */
const isUnavailable = (response) => response.status === 503;

/** Returns the response of a node that can serve, and throws otherwise. */
function served(response) {
  if (isUnavailable(response)) throw new Error("the node can't serve now");
  return response;
}

/** Gets a file from another node. With `accept: text/html`, every path of the page's own routes leads to the page. */
async function elsewhere(path, accept = "*/*") {
  const ask = async (node) => {
    const response = await fetch(`${node}/${path}`, { headers: { accept } });
    const isHtml = response.headers.get("content-type")?.startsWith("text/html");
    if (isHtml ? !isPage(response) : !response.ok) throw new Error(`${node} answers with status ${response.status}`);
    current = node;
    // The new response has the address that the browser has asked for.
    if (response.redirected) return Response.redirect(registration.scope + response.url.slice(node.length + 1));
    return new Response(response.body, response);
  };
  const ofCurrent = current && (await within(PATIENCE_MS, ask(current)).catch(() => undefined));
  return ofCurrent || within(OTHERS_TIMEOUT_MS, Promise.any(others.map(ask)));
}

/** Settles like `promise`, but rejects after `timeoutMs`. */
const within = (timeoutMs, promise) => Promise.race([promise, new Promise((_, reject) => setTimeout(reject, timeoutMs))]);

/** Whether a node has sent this page. */
const isPage = (response) => /\bpage;/.test(response.headers.get("server-timing"));

addEventListener("notificationclick", (event) => {
  event.notification.close();
  const url = new URL(event.notification.data?.url ?? "", registration.scope).href;
  const show = async ([page]) => {
    if (!page) return clients.openWindow(url);
    await page.focus();
    page.postMessage({ notificationClicked: url });
  };
  event.waitUntil(clients.matchAll({ type: "window" }).then(show));
});
