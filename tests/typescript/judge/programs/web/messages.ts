// The classes of the Fetch standard, and aborts.

const outcome = (action: () => unknown) =>
  Promise.resolve()
    .then(action)
    .catch((error) => error.name);

export function headers() {
  const all = new Headers([
    ["B", " 1 "],
    ["a", "2"],
    ["b", "3"],
    ["Set-Cookie", "x"],
    ["set-cookie", "y"],
  ]);
  console.log(new Headers({ a: "1" }));
  return [[...all], all.get("B"), all.getSetCookie(), String(all)];
}

export async function responses() {
  const response = Response.json({ a: "ä" }, { status: 201 });
  const { ok, type, redirected } = response;
  return [
    ok,
    type,
    redirected,
    String(response),
    JSON.stringify(response),
    await response.clone().json(),
    await response.text(),
    await outcome(() => response.text()),
    await outcome(() => new Response("a", { status: 204 })),
    await outcome(() => Response.json(undefined)),
    await outcome(() => new Response(null, { status: 99 })),
  ];
}

export async function requests() {
  const request = new Request("https://a.example/ä", { method: "post", body: new URLSearchParams({ a: "b c" }) });
  return [request.url, request.method, [...request.headers], JSON.stringify(request), await request.text()];
}

export function redirectsAndCredentials() {
  const requests = [
    new Request("https://a.example"),
    new Request("https://a.example", { redirect: "manual", credentials: "omit" }).clone(),
  ];
  const { status, headers } = Response.redirect("https://a.example/ä", 303);
  return [requests.map(({ redirect, credentials }) => [redirect, credentials]), status, [...headers]];
}

export function abortCallsHandlersInTheirOrder() {
  const [controller, seen] = [new AbortController(), [] as unknown[]];
  controller.signal.addEventListener("abort", (event) => seen.push(event.currentTarget === controller.signal));
  controller.signal.onabort = () => seen.push("replaced");
  controller.signal.addEventListener("abort", () => seen.push("last"));
  controller.signal.onabort = (event) => seen.push(event.bubbles);
  controller.abort();
  return [seen, controller.signal.reason.name, new CustomEvent("a", { detail: 1 }).detail];
}
