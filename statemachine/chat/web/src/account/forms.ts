// Unicode normalization of typed names and passwords (RFC 8265). It must be the same as in the terminal client
// (`cli/src/forms.rs`), so that people can log in with both.

/** The byte order mark, and the variation selectors that some keyboards write after an emoji. */
const INVISIBLE_MARKS = /\ufeff|\ufe0e|\ufe0f/g;
const SPACES = /[\u00a0\u1680\u2000-\u200a\u202f\u205f\u3000]/g;
const FULL_OR_HALF_WIDTH = /[\uff01-\uff9f]/g;

/** Normalizes a name by the profile UsernameCasePreserved. */
export function normalizedName(typed: string): string {
  const narrow = typed.replace(INVISIBLE_MARKS, "").replace(FULL_OR_HALF_WIDTH, (c) => c.normalize("NFKD"));
  return narrow.normalize("NFC");
}

/** Normalizes a password by the profile OpaqueString. */
export function normalizedPassword(typed: string): string {
  return typed.replace(/^\ufeff+/, "").replace(SPACES, " ").normalize("NFC");
}

/** All Unicode forms in which an older client may have registered a name. The typed form comes first. */
export const nameForms = (typed: string) => allForms(typed, normalizedName(typed));

/** All Unicode forms that an older client may have used for a password. The typed form comes first. */
export const passwordForms = (typed: string) => allForms(typed, normalizedPassword(typed));

function allForms(typed: string, normal: string): string[] {
  return [...new Set([typed, normal, normal.normalize("NFD")])];
}
