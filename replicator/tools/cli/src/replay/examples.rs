//! Formats entries, outcomes and pushes briefly, for comparisons.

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
/// Minimum number of bytes shown on each side of the first difference between two long values.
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

/// Formats two values like [`preview`], but so that their first difference isn't cut off.
pub(crate) fn excerpts(values: [&[u8]; 2]) -> [String; 2] {
    let equal = values[0].iter().zip(values[1]).take_while(|(one, other)| one == other).count();
    let start = if equal + CONTEXT_BYTES <= SHOWN_BYTES { 0 } else { equal - CONTEXT_BYTES };
    let start = std::str::from_utf8(values[0]).map_or(start, |text| text.floor_char_boundary(start));
    values.map(|value| format!("{}{}", if start > 0 { "…" } else { "" }, preview(&value[start..])))
}

/// Formats a log entry's time, user and truncated request on one line. `shown` is `entry` as decoded by its module.
pub(crate) fn entry_text(entry: &Entry, shown: &Entry) -> String {
    let told = match &shown.command {
        // A module that decodes its own protocol may authenticate users itself, so don't call the caller anonymous.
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
        .take(4)
        .map(|push| format!("; push to {}: {}", output::hex(&push.to), preview(&push.payload)));
    let more = match applied.pushes.len() {
        0..=4 => String::new(),
        many => format!("; {} more pushes", many - 4),
    };
    outcome + &pushes.collect::<String>() + &more
}

pub(crate) fn outcome_json(applied: &AppliedEntry) -> Value {
    let pushes = applied.pushes.iter().map(|push| {
        json!({ "to": output::hex(&push.to), "text": preview(&push.payload), "hex": output::hex(cut(&push.payload)) })
    });
    let pushes: Vec<Value> = pushes.take(16).collect();
    let mut json = match &applied.outcome {
        Outcome::Executed { result, .. } => match client_response(result) {
            Ok(response) => json!({
                "kind": "response",
                "text": preview(response),
                "hex": output::hex(cut(response)),
                "bytes": response.len(),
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
