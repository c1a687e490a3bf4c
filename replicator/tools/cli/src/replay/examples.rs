//! Formats entries, outcomes and pushes briefly, for comparisons.

use std::fmt;

use replicator_machine::{AppliedEntry, Command, Entry, Outcome};
use replicator_offline::client_response;
use serde_json::{Value, json};

use crate::{
    call::print::readable,
    log::requests::{answer_text, request_text},
    output,
};

/// How many bytes of a request, response or push are shown.
const SHOWN_BYTES: usize = 96;
/// How many pushes of an entry are shown as text.
const SHOWN_PUSHES: usize = 4;
/// How many equal bytes are shown before the first difference of two long values.
const CONTEXT_BYTES: usize = 32;

/// Formats bytes as text if that is readable, or else as hexadecimal digits. Long values are cut.
pub(crate) fn preview(bytes: &[u8]) -> String {
    let cut = match std::str::from_utf8(bytes) {
        Ok(text) => text.floor_char_boundary(SHOWN_BYTES.min(text.len())),
        Err(_) => SHOWN_BYTES.min(bytes.len()),
    };
    let text = readable(&bytes[..cut], true);
    match bytes.len() - cut {
        0 => text,
        more => format!("{text}… ({more} more bytes)"),
    }
}

/// Describes a log entry on one line: when it was written, and who has asked for what. Long requests are cut. `shown` is
/// the entry as its module shows it.
pub(crate) fn entry_text(entry: &Entry, shown: &Entry) -> String {
    let told = match &shown.command {
        // A module with a protocol of its own may have logins of its own, so its caller needn't be anonymous.
        Command::Request { request, .. } if shown != entry => request_text(request),
        Command::Request { request, .. } => format!("an anonymous caller: {}", request_text(request)),
        Command::UserRequest { user, request, .. } => {
            format!("{}: {}", output::escape(user.as_str()), request_text(request))
        }
        command => crate::log::command_text(command),
    };
    format!("{}, {told}", output::utc(entry.time_us))
}

/// Describes the outcome and the first pushes of a log entry on one line.
pub(crate) fn outcome_text(applied: &AppliedEntry) -> String {
    let outcome = match &applied.outcome {
        Outcome::Executed { result, .. } if client_response(result).is_ok_and(<[u8]>::is_empty) => {
            "an empty response".into()
        }
        Outcome::Executed { result, .. } => answer_text(Ok(result)),
        Outcome::Refused(refusal) => answer_text(Err(refusal)),
        other => format!("{other:?}"),
    };
    let pushes = applied
        .pushes
        .iter()
        .take(SHOWN_PUSHES)
        .map(|push| format!("; push to {}: {}", output::hex(&push.to), preview(&push.payload)));
    let more = match applied.pushes.len() {
        0..=SHOWN_PUSHES => String::new(),
        many => format!("; {} more pushes", many - SHOWN_PUSHES),
    };
    outcome + &pushes.collect::<String>() + &more
}

/// Describes two differing results of an entry, each on a line. `shown` has the `results` as their modules show them.
/// If these lines leave out the first difference, more lines show it.
pub(crate) fn comparison_text(results: [&AppliedEntry; 2], shown: [&AppliedEntry; 2]) -> String {
    let lines = |[active, new]: [String; 2]| format!("  active: {active}\n  new:    {new}\n");
    let texts = shown.map(outcome_text);
    let hidden = match first_differing_part(shown) {
        Some((part, [active, new])) if part.is_listed() && cut(&active) != cut(&new) => None,
        Some((part, values)) => Some((format!("they first differ in {part}"), values)),
        None if texts[0] != texts[1] => None,
        None => first_differing_part(results)
            .map(|(part, values)| (format!("they differ in bytes of {part} that the modules don't show"), values)),
    };
    let hidden = hidden.map(|(place, [active, new])| format!("  {place}:\n{}", lines(excerpts([&active, &new]))));
    lines(texts) + &hidden.unwrap_or_default()
}

/// A part of an entry's result. Pushes are counted from 1.
#[derive(Debug, Clone, Copy)]
enum Part {
    Response,
    Recipient(usize),
    Payload(usize),
}

impl Part {
    /// Whether [`outcome_text`] has the beginning of this part.
    const fn is_listed(self) -> bool {
        matches!(self, Self::Response | Self::Recipient(..=SHOWN_PUSHES) | Self::Payload(..=SHOWN_PUSHES))
    }
}

impl fmt::Display for Part {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Response => write!(f, "the response"),
            Self::Recipient(push) => write!(f, "the recipient of push {push}"),
            Self::Payload(push) => write!(f, "push {push}"),
        }
    }
}

/// Finds the first part that both results have, but with different values.
fn first_differing_part(results: [&AppliedEntry; 2]) -> Option<(Part, [Vec<u8>; 2])> {
    if let [Some(active), Some(new)] = results.map(response)
        && active != new
    {
        return Some((Part::Response, [active, new].map(<[u8]>::to_vec)));
    }
    let mut pushes = results[0].pushes.iter().zip(&results[1].pushes).zip(1..);
    let ((active, new), number) = pushes.find(|((active, new), _)| active != new)?;
    Some(if active.to == new.to {
        (Part::Payload(number), [active, new].map(|push| push.payload.to_vec()))
    } else {
        (Part::Recipient(number), [active, new].map(|push| output::hex(&push.to).into_bytes()))
    })
}

/// Formats two values like [`preview`]. If their beginnings are equal, starts shortly before their first difference.
pub(super) fn excerpts(values: [&[u8]; 2]) -> [String; 2] {
    let equal = values[0].iter().zip(values[1]).take_while(|(one, other)| one == other).count();
    let start = if equal < SHOWN_BYTES { 0 } else { equal - CONTEXT_BYTES };
    let start = std::str::from_utf8(values[0]).map_or(start, |text| text.floor_char_boundary(start));
    values.map(|value| format!("{}{}", if start > 0 { "…" } else { "" }, preview(&value[start..])))
}

/// The response that the client gets. None after a trap or a refusal, and for entries that aren't requests.
fn response(applied: &AppliedEntry) -> Option<&[u8]> {
    match &applied.outcome {
        Outcome::Executed { result, .. } => client_response(result).ok(),
        _ => None,
    }
}

/// Describes the result `applied` for programs. The texts are from `shown`, the same result as the module shows it.
pub(crate) fn outcome_json(applied: &AppliedEntry, shown: &AppliedEntry) -> Value {
    let pushes = applied.pushes.iter().zip(&shown.pushes).map(|(push, shown)| {
        json!({ "to": output::hex(&push.to), "text": preview(&shown.payload), "hex": output::hex(cut(&push.payload)) })
    });
    let pushes: Vec<Value> = pushes.take(16).collect();
    let mut json = match &applied.outcome {
        Outcome::Executed { result, .. } => match client_response(result) {
            Ok(bytes) => json!({
                "kind": "response",
                "text": preview(response(shown).unwrap_or(bytes)),
                "hex": output::hex(cut(bytes)),
                "bytes": bytes.len(),
            }),
            Err(trap) => json!({ "kind": "trap", "text": trap.to_string() }),
        },
        Outcome::Refused(refusal) => json!({ "kind": "refusal", "text": refusal.to_string() }),
        other => json!({ "kind": "other", "text": format!("{other:?}") }),
    };
    json["pushes"] = pushes.into();
    json["push_count"] = applied.pushes.len().into();
    json
}

fn cut(bytes: &[u8]) -> &[u8] {
    &bytes[..bytes.len().min(SHOWN_BYTES)]
}

#[cfg(test)]
mod tests {
    use replicator_machine::{Push, RequestResult};
    use replicator_types::{Digest, Position};

    use super::*;

    fn result(response: impl AsRef<[u8]>, pushes: &[&str]) -> AppliedEntry {
        let result = RequestResult::Reply(response.as_ref().to_vec().into());
        let pushes = pushes.iter().map(|text| Push { to: [1; 16], payload: text.as_bytes().to_vec().into() });
        let outcome = Outcome::Executed { result, position: Position::default(), digest: Digest::default() };
        AppliedEntry { pushes: pushes.collect(), ..outcome.into() }
    }

    /// The lines after the first two.
    fn added_lines(results: [&AppliedEntry; 2], shown: [&AppliedEntry; 2]) -> Vec<String> {
        comparison_text(results, shown).lines().skip(2).map(str::to_owned).collect()
    }

    #[test]
    fn visible_difference_takes_two_lines() {
        let shown = [&result(r#"{"ok":1}"#, &["hi"]), &result(r#"{"error":"no"}"#, &[])];
        let text = comparison_text([&result(b"\x08\x01", &["?"]), &result(b"\x08\x02", &[])], shown);
        assert_eq!(text, "  active: 1; push to 01010101010101010101010101010101: hi\n  new:    refused: no\n");
    }

    #[test]
    fn difference_after_the_cut_is_shown_from_a_whole_character_on() {
        let long = |end: &str| result(format!("{}.{end}", "é".repeat(100)), &[]);
        let results = [&long("old"), &long("new")];
        let context = "é".repeat(16);
        let (active, new) = (format!("  active: …{context}.old"), format!("  new:    …{context}.new"));
        assert_eq!(added_lines(results, results), ["  they first differ in the response:", &active, &new]);
    }

    #[test]
    fn difference_in_a_push_that_is_left_out_is_shown() {
        let results = [&result("", &["a", "b", "c", "d", "old"]), &result("", &["a", "b", "c", "d", "new"])];
        assert_eq!(added_lines(results, results), ["  they first differ in push 5:", "  active: old", "  new:    new"]);
    }

    #[test]
    fn recipients_that_differ_only_in_their_last_byte_are_told_apart() {
        for (pushes, added) in [(1, 0), (5, 3)] {
            let active = result("", &vec!["hi"; pushes]);
            let mut new = active.clone();
            new.pushes[pushes - 1].to[15] = 2;
            let text = comparison_text([&active, &new], [&active, &new]);
            assert_eq!(text.lines().count(), 2 + added, "{text}");
            assert!(text.lines().last().unwrap().contains("01010101010101010101010101010102"), "{text}");
        }
    }

    #[test]
    fn difference_that_the_modules_do_not_show_is_given_in_bytes() {
        let shown = result(r#"{"ok":null}"#, &[]);
        assert_eq!(
            added_lines([&result(b"\x08\x01", &[]), &result(b"\x08\x02", &[])], [&shown; 2]),
            ["  they differ in bytes of the response that the modules don't show:", "  active: 0801", "  new:    0802"]
        );
    }
}
