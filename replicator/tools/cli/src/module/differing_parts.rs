//! Lists the differences between two modules' results of one log entry, for `module diff`.
//!
//! A result consists of *parts*: its outcome, and each of its pushes. The real bytes decide which parts differ, and only
//! these are listed. The module's translation only makes their texts readable:
//!
//! ```text
//! outcome  active: {"ok":{"message_id":2}}
//!          new:    {"error":"please don't shout"}
//! push 1   active: to 75845e4f…: {"message":{"text":"GOOD MORNING"}}
//!          new:    none
//! ```

use std::borrow::Cow;

use replicator_machine::{AppliedEntry, Outcome};
use replicator_offline::client_response;
use serde_json::{Value, json};

use crate::{
    output,
    replay::examples::{excerpts, preview},
};

/// Maximum number of differing outcomes and pushes that `module diff` lists for one log entry.
const LISTED_MAX: usize = 5;

/// The outcome and the pushes of one log entry, as far as they differ between the active and the new module.
pub(super) struct DifferingParts {
    /// The name of each listed part, and its text with the active and with the new module.
    listed: Vec<(String, [String; 2])>,
    /// How many more parts differ than are listed.
    pub(super) left_out: usize,
}

impl DifferingParts {
    /// Compares the `results` of the active and the new module. `shown` is the same pair, decoded for display.
    pub(super) fn new(results: [&AppliedEntry; 2], shown: [&AppliedEntry; 2]) -> Self {
        let mut listed = Vec::new();
        let outcomes = results.map(outcome_bytes);
        if outcomes[0] != outcomes[1] {
            let shown = shown.map(outcome_bytes);
            listed.push(("outcome".to_owned(), texts([&outcomes[0], &outcomes[1]], [&shown[0], &shown[1]])));
        }
        let count = results[0].pushes.len().max(results[1].pushes.len());
        let mut differing = (0..count).filter(|&index| results[0].pushes.get(index) != results[1].pushes.get(index));
        for index in differing.by_ref().take(LISTED_MAX - listed.len()) {
            listed.push((format!("push {}", index + 1), push_texts(results, shown, index)));
        }
        Self { listed, left_out: differing.count() }
    }

    pub(super) fn text(&self) -> String {
        let lines = |(name, [active, new]): &(String, [String; 2])| {
            let width = name.len().max("outcome".len());
            format!("  {name:width$}  active: {active}\n  {:width$}  new:    {new}\n", "")
        };
        let more = (self.left_out > 0).then(|| format!("  pushes that differ too: {}\n", self.left_out));
        self.listed.iter().map(lines).chain(more).collect()
    }

    pub(super) fn json(&self) -> Value {
        self.listed.iter().map(|(name, [active, new])| json!({ "part": name, "active": active, "new": new })).collect()
    }
}

/// Formats two values in their decoded form `shown`. Adds the raw bytes if only these differ.
fn texts(values: [&[u8]; 2], shown: [&[u8]; 2]) -> [String; 2] {
    if values[0] != values[1] && shown[0] == shown[1] {
        return excerpts(values).map(|bytes| format!("{} with the bytes {bytes}", preview(shown[0])));
    }
    excerpts(shown)
}

/// Formats the push at `index` of both results, or `none` for a result that has no such push.
fn push_texts(results: [&AppliedEntry; 2], shown: [&AppliedEntry; 2], index: usize) -> [String; 2] {
    let [payloads, shown] = [results, shown]
        .map(|both| both.map(|applied| applied.pushes.get(index).map_or(&[][..], |push| &push.payload)));
    let texts = texts(payloads, shown);
    [0, 1].map(|side| match results[side].pushes.get(index) {
        Some(push) => format!("to {}: {}", output::hex(&push.to), texts[side]),
        None => "none".to_owned(),
    })
}

/// Returns the response that the client gets, or else a description of the trap, refusal or other outcome.
fn outcome_bytes(applied: &AppliedEntry) -> Cow<'_, [u8]> {
    let text = match &applied.outcome {
        Outcome::Executed { result, .. } => match client_response(result) {
            Ok([]) => "an empty response".to_owned(),
            Ok(response) => return response.into(),
            Err(trap) => format!("trapped: {trap}"),
        },
        Outcome::Refused(refusal) => format!("rejected by the node: {refusal}"),
        other => format!("{other:?}"),
    };
    text.into_bytes().into()
}

#[cfg(test)]
mod tests {
    use replicator_machine::{Push, RequestResult};
    use replicator_types::{Digest, Position};

    use super::*;

    const TO: &str = "01010101010101010101010101010101";

    fn result(response: &str, pushes: &[&str]) -> AppliedEntry {
        let result = RequestResult::Reply(response.to_owned().into());
        let pushes = pushes.iter().map(|text| Push { to: [1; 16], payload: (*text).to_owned().into() });
        let outcome = Outcome::Executed { result, position: Position::default(), digest: Digest::default() };
        AppliedEntry { pushes: pushes.collect(), ..outcome.into() }
    }

    /// Compares two results whose module doesn't translate its bytes, and returns the listed differences.
    fn listed(results: [&AppliedEntry; 2]) -> Vec<(String, [String; 2])> {
        DifferingParts::new(results, results).listed
    }

    #[test]
    fn each_differing_part_is_listed_by_its_translation() {
        let results = [&result("\x01", &["same", "\x03"]), &result("\x02", &["same"])];
        let parts = DifferingParts::new(results, [&result("yes", &["same", "hi"]), &result("no", &["same"])]);
        let push = format!("  push 2   active: to {TO}: hi\n           new:    none\n");
        assert_eq!(parts.text(), format!("  outcome  active: yes\n           new:    no\n{push}"));
        assert_eq!(parts.json()[0], json!({ "part": "outcome", "active": "yes", "new": "no" }));
    }

    #[test]
    fn difference_is_shown_wherever_it_is() {
        for length in 0..200 {
            let long = |end: &str| result(&format!(".{}{end}", "é".repeat(length)), &[]);
            let [(_, [active, new])] = &listed([&long("ä!"), &long("ö!")])[..] else { panic!("{length}") };
            assert!(active.ends_with("ä!") && new.ends_with("ö!"), "{active} {new}");
        }
    }

    #[test]
    fn push_to_another_recipient_is_listed() {
        let active = result("", &["hi"; 9]);
        let mut new = active.clone();
        new.pushes[8].to[15] = 2;
        let texts = [format!("to {TO}: hi"), format!("to {}02: hi", &TO[..30])];
        assert_eq!(listed([&active, &new]), [("push 9".to_owned(), texts)]);
    }

    #[test]
    fn difference_that_the_translation_hides_is_given_in_bytes() {
        let shown = result("ok", &[]);
        let parts = DifferingParts::new([&result("\x08\x01", &[]), &result("\x08\x02", &[])], [&shown; 2]);
        assert_eq!(parts.listed[0].1, ["ok with the bytes 0801", "ok with the bytes 0802"]);
    }

    #[test]
    fn parts_beyond_the_limit_are_counted() {
        let results = [&result("a", &["a"; 7]), &result("b", &["b"; 7])];
        let parts = DifferingParts::new(results, results);
        assert_eq!(parts.listed.len(), LISTED_MAX);
        assert!(parts.text().ends_with("  pushes that differ too: 3\n"), "{}", parts.text());
    }
}
