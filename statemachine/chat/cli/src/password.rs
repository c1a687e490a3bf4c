//! Gets the password from a file, from the environment, or from the terminal without echo.

use std::{env, fs, path::Path};

use anyhow::{Context as _, Result, bail};

use replicator_terminal::decode;

use crate::{failure::usage, forms};

const VARIABLE: &str = "CHAT_PASSWORD";
const NEW_VARIABLE: &str = "CHAT_NEW_PASSWORD";

/// Gets the password of an existing account. Doesn't normalize it, because the account may predate normalization.
pub(crate) fn existing(account: &str, file: Option<&Path>) -> Result<String> {
    match given(file)? {
        Some(password) => Ok(password),
        None => ask(&format!("Password of {account}: ")),
    }
}

/// Gets the password of a new account.
pub(crate) fn new(account: &str, file: Option<&Path>) -> Result<String> {
    match given(file)? {
        Some(password) => checked(&password),
        None => ask_new(account),
    }
}

/// Gets the new password of an account: from the environment variable `CHAT_NEW_PASSWORD`, or by asking. Asks twice,
/// because a typing error would lock the user out.
pub(crate) fn ask_new(account: &str) -> Result<String> {
    if let Some(password) = variable(NEW_VARIABLE)? {
        return checked(&password);
    }
    let password = ask(&format!("New password of {account}: "))?;
    if ask("The same again: ")? != password {
        bail!("the two passwords differ; nothing was done");
    }
    checked(&password)
}

fn checked(password: &str) -> Result<String> {
    if password.contains(char::is_control) {
        return Err(usage("a password has no control characters, such as tabs: not every device can type them"));
    }
    Ok(forms::password(password))
}

/// Whether the password is supplied non-interactively, by `--password-file` or `CHAT_PASSWORD`.
pub(crate) fn is_given(file: Option<&Path>) -> bool {
    file.is_some() || env::var_os(VARIABLE).is_some_and(|password| !password.is_empty())
}

/// Whether a new password is supplied non-interactively, by `CHAT_NEW_PASSWORD`.
pub(crate) fn is_new_given() -> bool {
    env::var_os(NEW_VARIABLE).is_some_and(|password| !password.is_empty())
}

/// Gets the password from the file or the environment variable, if there is one.
pub(crate) fn given(file: Option<&Path>) -> Result<Option<String>> {
    let password = if let Some(file) = file {
        let place = || format!("cannot read the password file {}", file.display());
        let content = fs::read(file).with_context(place)?;
        decode(&content).with_context(place)?.lines().next().unwrap_or_default().to_owned()
    } else if let Some(password) = variable(VARIABLE)? {
        password
    } else {
        return Ok(None);
    };
    check(password).map(Some)
}

/// Gets a password from an environment variable. An empty variable counts as unset, and a line end isn't part of the
/// password.
fn variable(name: &str) -> Result<Option<String>> {
    let Some(password) = env::var_os(name).filter(|password| !password.is_empty()) else { return Ok(None) };
    let password = password.into_string().map_err(|_| usage(format!("{name} is not UTF-8")))?;
    Ok(Some(password.trim_end_matches(['\r', '\n']).to_owned()))
}

/// Asks at the terminal, without showing what is typed.
pub(crate) fn ask(prompt: &str) -> Result<String> {
    let password = rpassword::prompt_password(prompt).map_err(|error| {
        usage(format!(
            "there is no terminal to ask for the password ({error}); give --password-file FILE or set {VARIABLE}"
        ))
    })?;
    check(password)
}

fn check(password: String) -> Result<String> {
    if forms::password(&password).is_empty() {
        bail!("the password is empty");
    }
    Ok(password)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn password_is_the_first_line_of_the_file() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("password");
        fs::write(&file, "pass word \nmore\n").unwrap();
        assert_eq!(existing("alice", Some(&file)).unwrap(), "pass word ");
        fs::write(&file, "\n").unwrap();
        assert_eq!(existing("alice", Some(&file)).unwrap_err().to_string(), "the password is empty");
        fs::write(&file, "\u{feff}se\u{a0}cret\r\n").unwrap();
        assert_eq!(
            new("alice", Some(&file)).unwrap(),
            "se cret",
            "without the byte order mark that some editors write"
        );
        fs::write(&file, "\u{feff}\r\n").unwrap();
        assert_eq!(new("alice", Some(&file)).unwrap_err().to_string(), "the password is empty");
        let utf16: Vec<u8> = "\u{feff}s\u{e9}cret\r\n".encode_utf16().flat_map(u16::to_le_bytes).collect();
        fs::write(&file, utf16).unwrap();
        assert_eq!(new("alice", Some(&file)).unwrap(), "s\u{e9}cret", "as PowerShell writes it");
        fs::write(&file, b"Stra\xe1e").unwrap();
        let error = format!("{:#}", new("alice", Some(&file)).unwrap_err());
        assert!(error.contains("password: line 1 isn't UTF-8"), "{error}");
        fs::write(&file, "a\tb").unwrap();
        assert!(new("alice", Some(&file)).unwrap_err().to_string().contains("control characters"));
        assert_eq!(existing("alice", Some(&file)).unwrap(), "a\tb", "it may have been one before");
        let missing = existing("alice", Some(&folder.path().join("none"))).unwrap_err().to_string();
        assert!(missing.contains("cannot read the password file"), "{missing}");
    }
}
