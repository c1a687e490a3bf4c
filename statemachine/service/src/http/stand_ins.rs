//! Replaces the passwords and tokens in a route's request by *stand-ins*, so that neither the log nor the module gets
//! them. Nodes compile this file too.
//!
//! - A password's stand-in has as many random letters, so checks of its length still work.
//! - A token's stand-in is `stand-in_` and a hash, so the module can look it up in a table. A request that contains
//!   such a text is rejected: otherwise a reader of that table could log in.
//! - A token that a node has drawn begins with `rsmtoken`, so it is found even where the author didn't declare it.

use std::{cmp::Reverse, convert::Infallible, ops::Range};

use super::{
    fields::{Field, Format},
    form,
    wire::RouteSettings,
};

/// Returns the SHA-256 of the concatenated parts, in URL-safe base64 without padding.
pub type Digest = fn(&[&[u8]]) -> String;

const STAND_IN_PREFIX: &str = "stand-in_";
const NEW_TOKEN_PREFIX: &str = "rsmtoken";
/// The length of a digest, and of a new token.
const DIGEST_CHARS: usize = 43;
/// Maximum number of passwords and tokens that are replaced in one request, which bounds its growth and the searches.
const SECRETS_MAX: usize = 32;
const SECRET_BYTES_MAX: usize = 8 << 10;
/// A shorter token isn't searched for outside its declared place, because other data may contain it by chance.
const SEARCHED_BYTES_MIN: usize = 20;
/// A shorter password may equal another field by chance.
const REPEATED_BYTES_MIN: usize = 8;
/// Maximum number of times that one token is restored in one text, which bounds the growth of a response.
const RESTORED_MAX: usize = 16;

/// A range of a text that is replaced by a stand-in.
#[derive(Debug)]
pub struct Edit {
    range: Range<usize>,
    stand_in: String,
    is_password: bool,
}

/// A password or a token. It isn't `Debug`, so that no log message can show it.
pub struct Secret {
    pub text: String,
    pub stand_in: String,
}

/// The secrets of one request.
pub struct StandIns<'a> {
    settings: &'a RouteSettings,
    digest: Digest,
    /// Secret random bytes, from which all random texts are derived.
    seed: [u8; 32],
    draws: u64,
    replaced: usize,
    pub passwords: Vec<Secret>,
    /// The tokens that the request contains.
    tokens: Vec<Secret>,
    new_tokens: Vec<Secret>,
    /// Says that a field may be declared wrongly, or not at all.
    pub warning: Option<String>,
}

impl<'a> StandIns<'a> {
    pub fn new(settings: &'a RouteSettings, digest: Digest, seed: [u8; 32]) -> Self {
        let (passwords, tokens, new_tokens) = (Vec::new(), Vec::new(), Vec::new());
        Self { settings, digest, seed, draws: 0, replaced: 0, passwords, tokens, new_tokens, warning: None }
    }

    /// Returns 32 unpredictable bytes in URL-safe base64.
    pub fn draw(&mut self) -> String {
        self.draws += 1;
        (self.digest)(&[&self.seed, &self.draws.to_le_bytes()])
    }

    /// Draws a token with 208 random bits, and returns its stand-in.
    pub fn draw_token(&mut self) -> String {
        let text = [NEW_TOKEN_PREFIX, &self.draw()[NEW_TOKEN_PREFIX.len()..]].concat();
        let stand_in = self.stand_in_of(&text);
        self.new_tokens.push_mut(Secret { text, stand_in }).stand_in.clone()
    }

    fn stand_in_of(&self, token: &str) -> String {
        // Without the prefix, this would be the hash in the user `login:HASH`, which services may show.
        [STAND_IN_PREFIX, &(self.digest)(&[b"token:", token.as_bytes()])].concat()
    }

    fn count(&mut self, secret: &str) -> Result<(), String> {
        self.replaced += 1;
        if self.replaced > SECRETS_MAX {
            return Err(format!("a request can have at most {SECRETS_MAX} passwords and tokens"));
        }
        match secret.len() {
            0..=SECRET_BYTES_MAX => Ok(()),
            bytes => Err(format!("a password or a token has {bytes} bytes; at most {SECRET_BYTES_MAX}")),
        }
    }

    /// Registers a token of the request, which is at `range` of a text.
    ///
    /// # Errors
    /// If the request has too many secrets, or the token is too long.
    pub fn add_token(&mut self, text: String, range: Range<usize>) -> Result<Edit, String> {
        self.count(&text)?;
        let stand_in = if text.is_empty() { String::new() } else { self.stand_in_of(&text) };
        if !text.is_empty() && self.tokens.iter().all(|known| known.text != text) {
            self.tokens.push(Secret { text, stand_in: stand_in.clone() });
        }
        Ok(Edit { range, stand_in, is_password: false })
    }

    fn add_password(&mut self, text: String, range: Range<usize>) -> Result<Edit, String> {
        self.count(&text)?;
        // Equal passwords get equal stand-ins, and different passwords different stand-ins.
        while self.passwords.iter().all(|known| known.text != text) {
            let letters = std::iter::repeat_with(|| self.draw().into_bytes()).flatten().filter(u8::is_ascii_alphabetic);
            let stand_in: String = letters.take(text.chars().count()).map(char::from).collect();
            if self.passwords.iter().all(|known| known.stand_in != stand_in) {
                self.passwords.push(Secret { text: text.clone(), stand_in });
            }
        }
        let known = self.passwords.iter().find(|known| known.text == text).expect("the loop has added it");
        Ok(Edit { range, stand_in: known.stand_in.clone(), is_password: true })
    }

    /// Registers the declared passwords and tokens among the fields of `text`.
    ///
    /// # Errors
    /// If a password can't be replaced, or a limit is exceeded.
    pub fn add_fields(&mut self, format: &Format, text: &[u8]) -> Result<Vec<Edit>, String> {
        let RouteSettings { passwords, tokens, .. } = self.settings;
        let mut edits = Vec::new();
        format.visit(text, |Field { name, value }| {
            let decode = || value.clone().and_then(|range| Some((format.decode(&text[range.clone()])?, range)));
            if is_listed(passwords, name) {
                let (password, range) = decode().ok_or_else(|| format!("{name:.50} must be a string in UTF-8"))?;
                edits.push(self.add_password(password, range)?);
            } else if is_listed(tokens, name) && !name.eq_ignore_ascii_case("authorization") {
                let Some((token, range)) = decode() else {
                    self.warning = Some(format!("{name:.50} is among the `tokens`, but is no string, so it is logged"));
                    return Ok(());
                };
                if (1..SEARCHED_BYTES_MIN).contains(&token.len()) {
                    self.warning = Some(format!("{name:.50} is among the `tokens`, so its short value is replaced"));
                }
                edits.push(self.add_token(token, range)?);
            } else if value.as_ref().is_none_or(|range| !range.is_empty()) && looks_like_password(name) {
                self.warning = Some(format!("{name:?} is logged; if it is a password, add it to `passwords`"));
            }
            Ok::<_, String>(())
        })?;
        Ok(edits)
    }

    /// Sets `warning` if `text`, a query or a body, may contain a password outside of the declared password fields.
    /// [`Self::add_fields`] must have seen the query and the body, because each may repeat the other's password.
    ///
    /// # Errors
    /// If a password would remain in another field, or the format may hide a secret.
    pub fn check_undeclared(&mut self, format: &Format, text: &[u8], edits: &[Edit]) -> Result<(), String> {
        if *format == Format::MultilineForm && !edits.is_empty() {
            let advice = "escape it as %0A, or send a file in a multipart form";
            return Err(format!("the form has a password or a token, and a raw line break: {advice}"));
        }
        if !self.passwords.is_empty() {
            format.visit(text, |field| self.reject_repeated_password(format, text, field))?;
        }
        if let Some(name) = self.settings.passwords.iter().find(|name| self.has_stray_mention(format, text, name)) {
            if *format == Format::NearlyJson {
                return Err(format!(
                    "the body mentions {name:?}, but is no valid JSON; send a file in a multipart form"
                ));
            }
            let warning = || format!("the request mentions {name:?} outside of such a field, and that text is logged");
            self.warning.get_or_insert_with(warning);
        }
        Ok(())
    }

    /// Whether `text` contains `word` outside of the names and values of its password fields.
    fn has_stray_mention(&self, format: &Format, text: &[u8], word: &str) -> bool {
        let mut mentions = count_mentions(text, word);
        if mentions > 0 {
            let Ok(()) = format.visit(text, |Field { name, value }| {
                if let Some(range) = value.filter(|_| is_listed(&self.settings.passwords, name)) {
                    let own = count_mentions(name.as_bytes(), word) + count_mentions(&text[range], word);
                    mentions = mentions.saturating_sub(own);
                }
                Ok::<_, Infallible>(())
            });
        }
        mentions > 0
    }

    /// Fails for a field such as `confirm` that has a password's value, but isn't declared.
    fn reject_repeated_password(&self, format: &Format, text: &[u8], field: Field<'_>) -> Result<(), String> {
        let Field { name, value } = field;
        let value = value.filter(|_| !is_listed(&self.settings.passwords, name));
        let value = value.and_then(|range| format.decode(&text[range])).filter(|it| it.len() >= REPEATED_BYTES_MIN);
        match self.passwords.iter().any(|password| Some(&password.text) == value.as_ref()) {
            true => Err(format!("{name:.50} equals the password, but isn't among the service's `passwords`")),
            false => Ok(()),
        }
    }

    /// Applies the sorted `edits` to `text`, and replaces the tokens between them. Passwords are cut out unless
    /// `has_passwords`.
    ///
    /// # Errors
    /// If the text contains a stand-in, or too many tokens.
    pub fn rewrite(&mut self, text: &[u8], edits: &[Edit], has_passwords: bool) -> Result<Vec<u8>, String> {
        let (mut rewritten, mut at) = (Vec::with_capacity(text.len()), 0);
        for Edit { range, stand_in, is_password } in edits {
            rewritten.extend(self.replace_stray_tokens(&text[at..range.start])?);
            rewritten.extend_from_slice(if *is_password && !has_passwords { b"" } else { stand_in.as_bytes() });
            at = range.end;
        }
        rewritten.extend(self.replace_stray_tokens(&text[at..])?);
        Ok(rewritten)
    }

    /// Replaces the tokens in a text that isn't declared to have any.
    fn replace_stray_tokens(&mut self, text: &[u8]) -> Result<Vec<u8>, String> {
        if text.len() < SEARCHED_BYTES_MIN {
            return Ok(text.to_vec());
        }
        let unescaped = text.iter().any(|byte| b"%\\".contains(byte)).then(|| unescape(text));
        if find_words(unescaped.as_deref().unwrap_or(text), STAND_IN_PREFIX, DIGEST_CHARS).next().is_some() {
            return Err("the request contains the stand-in of a token, which is no token".to_owned());
        }
        for token in find_words(text, NEW_TOKEN_PREFIX, DIGEST_CHARS - NEW_TOKEN_PREFIX.len()) {
            if self.tokens.iter().all(|known| known.text != token) {
                self.add_token(token.to_owned(), 0..0)?;
            }
        }
        // Search only the original text, because a token may be a part of another token's stand-in.
        let searched = self.tokens.iter().filter(|token| token.text.len() >= SEARCHED_BYTES_MIN);
        let mut found: Vec<_> =
            searched.flat_map(|token| find_all(text, &token.text).map(move |at| (at, token))).collect();
        found.sort_by_key(|(at, token)| (*at, Reverse(token.text.len())));
        let (mut replaced, mut end) = (Vec::with_capacity(text.len()), 0);
        for (at, token) in found {
            if at >= end {
                replaced.extend_from_slice(&text[end..at]);
                replaced.extend_from_slice(token.stand_in.as_bytes());
                end = at + token.text.len();
            }
        }
        replaced.extend_from_slice(&text[end..]);
        Ok(replaced)
    }

    /// Turns the stand-ins in a part of the response back into tokens.
    ///
    /// A token of the request is restored only where it is a whole value. Otherwise a reader of the tables could store
    /// a link with a user's stand-in, and get the token from that user's browser. It must also need no escaping,
    /// because the module has escaped only its stand-in.
    pub fn restore(&self, mut text: Vec<u8>, is_cookie: bool) -> Vec<u8> {
        let is_plain = |byte: u8| byte.is_ascii_alphanumeric() || b"-._~+/=".contains(&byte);
        let plain_tokens = self.tokens.iter().filter(|token| token.text.bytes().all(is_plain));
        for (token, is_new) in plain_tokens.map(|it| (it, false)).chain(self.new_tokens.iter().map(|it| (it, true))) {
            let mut restored = 0;
            text = replace(text, &token.stand_in, &token.text, |before, after| {
                let before = before.strip_suffix(b"Bearer ").unwrap_or(before);
                let is_whole = match (before, after) {
                    ([], []) => true,
                    ([.., b'='], [] | [b';', ..]) => is_cookie,
                    ([.., b'\\', b'"'], _) => false,
                    _ => before.ends_with(b"\"") && after.starts_with(b"\""),
                };
                restored += usize::from(is_whole);
                is_new || is_whole && restored <= RESTORED_MAX
            });
        }
        text
    }
}

/// Whether `names` has the field `name`, or its last component as in `user[password]` and `user.password`.
pub fn is_listed(names: &[String], name: &str) -> bool {
    let last = name.trim_end_matches(['[', ']']).rsplit(['[', '.']).next().unwrap_or(name);
    names.iter().any(|listed| listed.eq_ignore_ascii_case(name) || listed.eq_ignore_ascii_case(last))
}

/// Returns the stand-ins of tokens in a rewritten text.
pub fn stand_ins_in(text: &str) -> impl Iterator<Item = &str> {
    find_words(text.as_bytes(), STAND_IN_PREFIX, DIGEST_CHARS)
}

fn looks_like_password(name: &str) -> bool {
    name.len() <= 50 && ["passw", "passphrase", "pwd"].iter().any(|word| count_mentions(name.as_bytes(), word) > 0)
}

/// Returns how often `text` contains `word`, in any letter case.
fn count_mentions(text: &[u8], word: &str) -> usize {
    text.windows(word.len().max(1)).filter(|part| part.eq_ignore_ascii_case(word.as_bytes())).count()
}

/// Decodes the percent escapes and the JSON escapes of ASCII characters.
fn unescape(text: &[u8]) -> Vec<u8> {
    let decoded = form::decode(text, b'+');
    let (mut plain, mut rest) = (Vec::with_capacity(decoded.len()), &decoded[..]);
    while let Some(first) = rest.first() {
        let escaped = rest
            .strip_prefix(b"\\u00")
            .and_then(|digits| base16ct::mixed::decode(digits.get(..2)?, &mut [0]).ok()?.first().copied());
        plain.push(escaped.unwrap_or(*first));
        rest = &rest[if escaped.is_some() { 6 } else { 1 }..];
    }
    plain
}

/// Returns the positions of `needle` in `text`, in linear time.
fn find_all<'t>(text: &'t [u8], needle: &'t str) -> impl Iterator<Item = usize> + 't {
    let chunks = text.utf8_chunks().map(|chunk| chunk.valid()).filter(|chunk| chunk.len() >= needle.len());
    chunks.flat_map(move |chunk| {
        let offset = chunk.as_ptr().addr() - text.as_ptr().addr();
        chunk.match_indices(needle).map(move |(at, _)| offset + at)
    })
}

/// Returns each `prefix` in `text` that `chars` characters of URL-safe base64 follow, with those characters.
fn find_words<'t>(text: &'t [u8], prefix: &'t str, chars: usize) -> impl Iterator<Item = &'t str> {
    let is_base64 = |byte: &u8| byte.is_ascii_alphanumeric() || b"-_".contains(byte);
    let words = find_all(text, prefix).filter_map(move |at| text.get(at..at + prefix.len() + chars));
    words.filter(move |word| word.iter().all(is_base64)).filter_map(|word| str::from_utf8(word).ok())
}

/// Replaces each `old` by `new`, if `accepts` the texts before and after it.
pub fn replace(text: Vec<u8>, old: &str, new: &str, mut accepts: impl FnMut(&[u8], &[u8]) -> bool) -> Vec<u8> {
    let (mut replaced, mut end) = (Vec::new(), 0);
    for at in find_all(&text, old).filter(|at| accepts(&text[..*at], &text[at + old.len()..])) {
        replaced.extend_from_slice(&text[end..at]);
        replaced.extend_from_slice(new.as_bytes());
        end = at + old.len();
    }
    if end == 0 { text } else { [&replaced, &text[end..]].concat() }
}
