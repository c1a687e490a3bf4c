// The fields for passwords.

/** Tells password managers to which account a password belongs. */
export const AccountName = ({ of }: { of: string }) => <input name="account" defaultValue={of} autocomplete="username" hidden readOnly />;

export const PasswordField = ({ label, name = "password", isNew = false }: { label: string; name?: string; isNew?: boolean }) => (
  <label class="field">
    {label}
    <input type="password" name={name} required autocomplete={isNew ? "new-password" : "current-password"} />
  </label>
);

/** Asks for a new password twice, because a typo would lock the user out. Read it with `newPassword`. */
export const NewPassword = ({ label }: { label: string }) => (
  <>
    <PasswordField label={label} isNew />
    <PasswordField label={`${label} again`} name="repeated" isNew />
  </>
);

export function newPassword(field: (name: string) => string) {
  if (field("password") !== field("repeated")) throw new Error("The two passwords differ.");
  return field("password");
}
