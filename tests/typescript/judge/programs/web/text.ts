import { thrown } from "./thrown";

const bytes = (...values: number[]) => new Uint8Array(values);
const decode = (label: string, values: number[], options?: TextDecoderOptions) =>
  new TextDecoder(label, options).decode(bytes(...values));

/** Decodes one byte at a time. */
function stream(label: string, values: number[]) {
  const decoder = new TextDecoder(label);
  return [...values.map((byte) => decoder.decode(bytes(byte), { stream: true })), decoder.decode()];
}

export const encode = () =>
  ["aä€😀\0", "\ud800a", undefined, 12 as never].map((text) => new TextEncoder().encode(text));

export const encodeInto = () => [
  [0, 2, 4, 5, 9].map((size) => new Uint8Array(size)).map((to) => [new TextEncoder().encodeInto("a😀b", to), to]),
  thrown(() => new TextEncoder().encodeInto("a", new Uint16Array(1) as never)),
];

export const utf8 = () => [
  decode("UTF8", [97, 0, 195, 164, 240, 159, 152, 128]),
  decode("utf-8", [239, 187, 191, 97]),
  decode("utf-8", [239, 187, 191], { ignoreBOM: true }),
  decode("utf-8", [97, 255, 226, 130, 98, 237, 160, 128, 192, 128]),
  thrown(() => decode("utf-8", [226, 130], { fatal: true })),
  stream("utf-8", [239, 187, 191, 240, 159, 152, 128, 239, 187, 191, 226]),
  stream("utf-8", [192, 245, 224, 128, 237, 160, 240, 128, 244, 144]),
];

export const utf16 = () => [
  decode("utf-16", [255, 254, 228, 0, 61, 216, 0, 222]),
  decode("utf-16be", [0, 228]),
  stream("utf-16le", [61, 216, 0, 222, 0, 222, 97, 0, 97]),
  stream("utf-16be", [216, 61, 222, 0, 216, 61, 222]),
  thrown(() => decode("utf-16", [97], { fatal: true })),
];

export const windows1252 = () => [
  decode("iso-8859-1", [97, 228, 255]),
  stream("windows-1252", [128, 129, 147, 159, 160]),
];

export const labels = () => [
  [" Latin1 ", "cp819", "utf-16"].map((label) => new TextDecoder(label).encoding),
  ["nope", "\xa0utf-8", "iso-88591"].map((label) => thrown(() => new TextDecoder(label))),
];

export const decoderInputs = () => [
  [new DataView(bytes(97, 98, 99).buffer, 1, 1), bytes(97, 98).buffer, undefined].map((input) =>
    new TextDecoder().decode(input),
  ),
  thrown(() => new TextDecoder().decode("a" as never)),
];

export function decoderAfterError() {
  const decoder = new TextDecoder("utf-8", { fatal: true });
  return [decoder.decode(bytes(226), { stream: true }), thrown(() => decoder.decode()), decoder.decode(bytes(97))];
}

export const base64 = () => [
  ["a\xff", "", "\0"].map((text) => btoa(text)),
  [" Yf8 ", "YQ==", "Y\nR"].map((text) => atob(text)),
  thrown(() => btoa("€")),
  ["*", "Y", "YQ=", "-_-_"].map((text) => thrown(() => atob(text))),
];

export const digest = () =>
  Promise.all(["SHA-256", "SHA-384", "SHA-512"].map((name) => crypto.subtle.digest(name, bytes(1, 2))));

export const letters = () => ["ÄI".toLocaleLowerCase(), "ßi".toLocaleUpperCase("de"), "e\u0301".normalize()];

export const localTime = () => [
  [new Date(2026, 6, 1, 12), new Date("2026-07-01T12:00").getHours(), new Date("2026-07-01T12:00+02:00").getHours()],
  [new Date(1e12).getTimezoneOffset(), new Date(-1e13).getFullYear(), new Date(1e13).getHours()],
];
