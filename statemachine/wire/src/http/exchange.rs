//! The host's part in one HTTP request to a route, without any I/O. Nodes and both test harnesses use it.
//!
//! The handler runs in a query, so nothing of the HTTP request is logged. A *run* ends with a response, or where the
//! handler waits for a password's hash or for a request. The host provides that, and the next run begins anew:
//!
//! ```text
//! loop {
//!     match exchange.receive(query(exchange.next_run(now)))? {
//!         Respond(head, body) => break,
//!         Hash(password) => exchange.add_hash(…),
//!         Execute(request) => exchange.add_reply(execute(request))?,
//!     }
//! }
//! ```

use std::fmt;

use serde_json::Value;

use super::{
    CONNECTION_HEADERS, Hashed, KEY_BYTES_MAX, KEY_REUSED, KEY_SPENT, KeyOwner, Outcome, Password, REPLAYED,
    RUN_PREFIX, ResponseHead, RunHead, STALE, UsedKeys, decode_response, encode_head, find_header, has_node_cookie,
    status_of_invalid, used_keys::KeyedRequest,
};

/// Maximum length of a path with its query.
const TARGET_BYTES_MAX: usize = 8 << 10;
/// Maximum number of passwords that one request may have hashed or checked.
const HASHES_MAX: usize = 8;
/// How often a handler's request may turn out to be stale. Each attempt is a log entry.
const STALE_REPLIES_MAX: usize = 16;
const KEY_EXHAUSTED: &str =
    "this idempotency key was used for too many other requests, perhaps by another caller: use random keys";

/// Why the host responds with an error of its own.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Rejection {
    pub status: u16,
    pub why: String,
}

impl fmt::Display for Rejection {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.why)
    }
}

impl std::error::Error for Rejection {}

/// What the host must do after a run.
#[derive(Debug)]
pub enum Step {
    /// Send this response to the client.
    Respond(ResponseHead, Vec<u8>),
    /// Hash or check the password, and pass the result to [`Exchange::add_hash`].
    Hash(Password),
    /// Execute this request, and pass its reply to [`Exchange::add_reply`].
    Execute(Vec<u8>),
}

/// How far the handler's request has got.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Progress {
    /// No method has run. After a reply, this means that the handler has seen an outdated state.
    Pending,
    /// The method has refused, and changed nothing.
    Refused,
    Executed,
}

/// One HTTP request to a route, and what its runs have got so far.
pub struct Exchange {
    head: RunHead,
    body: Vec<u8>,
    /// What the handler has seen before it called its request. Only the module reads it.
    journal: Vec<u8>,
    reply: Vec<u8>,
    progress: Progress,
    stale_replies: usize,
    /// Set if the request has an idempotency key.
    keyed: Option<KeyedRequest>,
    /// The key's owner in the handler's latest call.
    key_owner: KeyOwner,
}

impl Exchange {
    /// Begins a request. The names of its headers must be in lower case. `run` needs no time, and no results.
    ///
    /// # Errors
    /// If the request is invalid, or above a limit.
    pub fn new(mut run: RunHead, mut body: Vec<u8>, used_keys: &UsedKeys) -> Result<Self, Rejection> {
        let head = &mut run.request;
        let bytes = head.path.len() + head.query.len();
        if bytes > TARGET_BYTES_MAX {
            return reject(414, format!("the path and the query have {bytes} bytes; at most {TARGET_BYTES_MAX}"));
        }
        let only_reads = matches!(head.verb.as_str(), "GET" | "HEAD");
        let key = find_header(&head.headers, "idempotency-key").filter(|_| !only_reads);
        if key.is_some_and(|key| !(1..=KEY_BYTES_MAX).contains(&key.len())) {
            return reject(400, format!("an Idempotency-Key must have 1 to {KEY_BYTES_MAX} bytes"));
        }
        let keyed = key.map(|key| used_keys.watch(key, head, &body));
        let (cookies, mut headers): (Vec<_>, Vec<_>) = head.headers.drain(..).partition(|(name, _)| name == "cookie");
        headers.retain(|(name, _)| !CONNECTION_HEADERS.contains(&name.as_str()) && name != "proxy-authorization");
        // HTTP/2 may split the cookies into several headers, which an application gets as one (RFC 9113, 8.2.3).
        let cookies = cookies.iter().flat_map(|(_, line)| line.split(';')).map(str::trim);
        let cookies: Vec<&str> = cookies.filter(|cookie| !cookie.is_empty() && !has_node_cookie(cookie)).collect();
        headers.extend((!cookies.is_empty()).then(|| ("cookie".to_owned(), cookies.join("; "))));
        if only_reads {
            body.clear();
        } else {
            headers.push(("content-length".to_owned(), body.len().to_string()));
        }
        head.headers = headers;
        Ok(Self {
            head: run,
            body,
            journal: Vec::new(),
            reply: Vec::new(),
            progress: Progress::Pending,
            stale_replies: 0,
            keyed,
            key_owner: KeyOwner::default(),
        })
    }

    pub fn progress(&self) -> Progress {
        self.progress
    }

    /// Encodes the query for the next run.
    pub fn next_run(&mut self, now_us: i64) -> Vec<u8> {
        self.head.time_us = now_us;
        let journal = if self.head.called.is_some() { &self.journal[..] } else { &[] };
        [&encode_head(RUN_PREFIX, &self.head)[..], journal, &self.reply, &self.body].concat()
    }

    /// Interprets the result of a run.
    ///
    /// # Errors
    /// If the module has rejected the run, or breaks a rule.
    pub fn receive(&mut self, result: &[u8]) -> Result<Step, Rejection> {
        match decode_response(result) {
            Some((Outcome::Ok(mut head), body)) => {
                self.check_key_of_user(std::mem::take(&mut head.key_user))?;
                head.check().or_else(|why| reject(500, why))?;
                head.headers.iter_mut().for_each(|(name, _)| name.make_ascii_lowercase());
                // Without a body, only the handler knows the length that a GET would have.
                let is_head = self.head.request.verb == "HEAD" && body.is_empty();
                head.headers.retain(|(name, _)| {
                    (is_head && name == "content-length")
                        || !(CONNECTION_HEADERS.contains(&name.as_str()) || name.starts_with("access-control-"))
                });
                Ok(Step::Respond(head, body))
            }
            Some((Outcome::Hash { asked, key_user }, _)) if self.head.hashes.len() < HASHES_MAX => {
                // The time that a hash takes would show which path the handler has taken.
                self.check_key_of_user(key_user).map(|()| Step::Hash(asked))
            }
            Some((Outcome::Hash { .. }, _)) => {
                reject(500, format!("a handler can hash or check {HASHES_MAX} passwords"))
            }
            Some((Outcome::Call { journal_bytes, key_owner }, mut journal))
                if self.progress == Progress::Pending && journal_bytes <= journal.len() =>
            {
                self.key_owner = key_owner.unwrap_or_default();
                self.check_key(&self.key_owner)?;
                let request = journal.split_off(journal_bytes);
                self.journal = journal;
                Ok(Step::Execute(request))
            }
            _ if is_from_other_module(result) => reject(503, "the module has changed: try again".to_owned()),
            _ => reject(500, text_in(result, "invalid").unwrap_or_else(|| "the module's result is malformed".into())),
        }
    }

    /// Rejects a key that was repeated too often. The text is the same on each path of the handler, so that it tells
    /// nothing about a guess.
    fn check_key(&self, owner: &KeyOwner) -> Result<(), Rejection> {
        match self.keyed.as_ref().is_some_and(|keyed| keyed.is_exhausted(owner, self.head.time_us)) {
            true => reject(422, KEY_EXHAUSTED.to_owned()),
            false => Ok(()),
        }
    }

    /// Checks the key for a step that names no scope, unless the handler's request has passed that check.
    fn check_key_of_user(&self, user: String) -> Result<(), Rejection> {
        if self.progress == Progress::Pending {
            self.check_key(&KeyOwner { user, ..KeyOwner::default() })
        } else {
            Ok(())
        }
    }

    /// Stores the result of a [`Step::Hash`].
    pub fn add_hash(&mut self, hashed: Hashed) {
        self.head.hashes.push(hashed);
    }

    /// Stores the reply to a [`Step::Execute`].
    ///
    /// # Errors
    /// If the module has rejected the request, which has then changed nothing.
    pub fn add_reply(&mut self, reply: &[u8]) -> Result<(), Rejection> {
        if let Some(keyed) = &self.keyed {
            let (is_ok, is_replayed) = (reply.starts_with(br#"{"ok":"#), reply.ends_with(&[REPLAYED]));
            if is_replayed || (!is_ok && text_in(reply, "invalid").is_some_and(|why| why.starts_with(KEY_SPENT))) {
                // Concurrent repetitions may have exhausted the key since the call.
                self.check_key(&self.key_owner)?;
                keyed.count_repetition(&self.key_owner, self.head.time_us);
            }
            if is_ok && !keyed.record_result(&self.key_owner, is_replayed) {
                return reject(422, format!("this idempotency key {KEY_REUSED}"));
            }
        }
        self.progress = match reply {
            _ if reply.starts_with(br#"{"ok":"#) => Progress::Executed,
            _ if reply.starts_with(br#"{"error":"#) => Progress::Refused,
            _ => return self.add_failure(reply),
        };
        self.reply = reply.to_vec();
        self.head.called = Some((self.journal.len(), reply.len()));
        Ok(())
    }

    fn add_failure(&mut self, reply: &[u8]) -> Result<(), Rejection> {
        self.stale_replies += 1;
        match (text_in(reply, STALE), text_in(reply, "invalid")) {
            (Some(_), _) if self.stale_replies < STALE_REPLIES_MAX => Ok(()),
            (Some(why), _) => reject(503, format!("nothing was changed in {STALE_REPLIES_MAX} attempts, as {why}")),
            _ if is_from_other_module(reply) => reject(503, "the module has changed: try again".to_owned()),
            (_, Some(why)) if why.ends_with(KEY_REUSED) => reject(422, why),
            (_, Some(why)) => reject(status_of_invalid(reply), why),
            _ => reject(500, "the module's reply is malformed".to_owned()),
        }
    }

    /// Adapts the host's error response, which has `status` and the text `why`, so that the client learns whether data
    /// may have changed. None if the response needs no addition.
    pub fn explain_failure(&self, status: u16, why: &str) -> Option<Rejection> {
        let why = match self.progress {
            Progress::Executed => format!("the request was executed, but has no response: {why}"),
            // A handler that faults can't report a used key, and the fault may be an effect of the first attempt.
            _ if status == 500 && self.keyed.is_some() => {
                format!(
                    "an earlier attempt with this idempotency key may have been executed; this one has failed: {why}"
                )
            }
            _ => return None,
        };
        Some(Rejection { status: 500, why })
    }
}

fn reject<T>(status: u16, why: String) -> Result<T, Rejection> {
    Err(Rejection { status, why })
}

/// Whether a module without routes of this kind has replied, because of a swap since the request arrived.
fn is_from_other_module(reply: &[u8]) -> bool {
    reply.starts_with(br#"{"invalid":"there is no method"#)
}

/// Returns the string in the member `name` of a JSON object.
fn text_in(json: &[u8], name: &str) -> Option<String> {
    Some(serde_json::from_slice::<Value>(json).ok()?[name].as_str()?.to_owned())
}

#[cfg(test)]
mod tests;
