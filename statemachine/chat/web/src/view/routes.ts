// The routes of conversations. See `path` in app.ts.

/** Returns the route of the conversation with an account. */
export const routeTo = (account: string) => `/to/${encodeURIComponent(account)}`;

/** Returns the account, or the conversation and the message, that a route names. */
export function parseRoute(route: string): { to?: string; id?: bigint; message?: bigint } {
  const [, id, message = "0"] = /^\/c\/(\d{1,19})(?:\/(\d{1,19}))?$/.exec(route) ?? [];
  if (id) return { id: BigInt(id), message: BigInt(message) };
  try {
    return route.startsWith("/to/") ? { to: decodeURIComponent(route.slice("/to/".length)) } : {};
  } catch {
    return {}; // A typed address may have a stray `%`.
  }
}
