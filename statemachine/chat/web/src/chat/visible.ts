/** Control characters, and those that would change the direction of the surrounding text. */
// eslint-disable-next-line no-control-regex
const UNSAFE = /[\0-\x08\x0b-\x1f\x7f-\x9f\u202a-\u202e\u2066-\u2069]/g;

/** Replaces unsafe characters by their codes, such as `\u{202e}`. */
export const visible = (text: string) =>
  text.replace(/\r\n?/g, "\n").replace(UNSAFE, (character) => `\\u{${character.codePointAt(0)!.toString(16)}}`);
