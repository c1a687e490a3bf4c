// Large inputs and long loops, which must fit into the default fuel.

const numbers = (count: number) => Array.from({ length: count }, (_, at) => String(at));
const summary = (text: string) => [text.length, text.slice(0, 30), text.slice(-30)];

export function appendUntilUrlIsLong() {
  const url = new URL("https://a.example/#b");
  for (let id = 0; url.href.length < 20_000; id++) url.searchParams.append("id", String(id));
  return summary(url.href);
}

export function setAndGetManyNames() {
  const [url, names] = [new URL("https://a.example/"), numbers(3000)];
  for (const name of names) url.searchParams.set(name, "a");
  for (const name of names) url.searchParams.set(name, url.searchParams.get(name) + name);
  url.searchParams.sort();
  return summary(url.search);
}

export function deleteMany() {
  const [all, ids] = [new URLSearchParams("a&b&".repeat(100)), numbers(3000)];
  for (const id of ids) if (!all.has("id", id)) all.append("id", id);
  for (const id of ids.slice(1)) all.delete("id", id);
  all.delete("a");
  return summary(String(all));
}

export const longForm = () => summary(String(new URLSearchParams("text=" + "a+%C3%A4!".repeat(100_000))));

export const longPath = () => summary(new URL("a/ä/../".repeat(20_000), "https://a.example/").href);

export const decodeMegabyte = () =>
  ["utf-8", "utf-16", "latin1"].map((label) => summary(new TextDecoder(label).decode(new Uint8Array(1e6).fill(97))));

export function encodeInChunks() {
  const [encoder, chunk, text] = [new TextEncoder(), new Uint8Array(256), "aä€".repeat(40_000)];
  let chunks = 0;
  for (let at = 0; at < text.length; chunks++) at += encoder.encodeInto(text.slice(at), chunk).read;
  return [chunks, chunk];
}

export const cloneManyRows = () => structuredClone(numbers(10_000).map((id) => ({ id, price: 1, tags: [id] }))).at(-1);

export const manyRejections = async () =>
  (await Promise.allSettled(numbers(20_000).map((n) => Promise.reject(n)))).at(-1);
