/** Control characters, and the characters that end a line or reverse the text after them. */
const UNSAFE = /[\p{Cc}\u2028-\u202e\u2066-\u2069]/gu;

/** Escapes the characters of untrusted text that a browser would hide or obey. */
export const visible = (text: string): string =>
  text.replace(UNSAFE, (char) => (char === "\n" ? "\\n" : `\\u${char.charCodeAt(0).toString(16).padStart(4, "0")}`));
