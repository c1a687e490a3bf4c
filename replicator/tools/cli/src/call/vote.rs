//! Prints the result of `--vote`: the verdict, and the answers of all replicas.

use anyhow::anyhow;
use bytes::Bytes;
use replicator_client::{Ballot, Error, Verdict, Vote};
use replicator_terminal as terminal;
use serde_json::{Value, json};

use super::{
    explain,
    print::{self, Printer},
};
use crate::{
    Failure, failure,
    output::{self, Format},
};

/// Splits a replica's result into its response bytes and its metadata as JSON.
type AnswerFormatter<T> = fn(&T) -> (&Bytes, Value);

/// Prints the majority's response, or the first response if there is no majority, and then the verdict.
pub(super) fn print_vote<T: PartialEq>(
    printer: &mut Printer,
    vote: &Vote<T>,
    format_answer: AnswerFormatter<T>,
) -> Result<(), Failure> {
    let mut json = vote.answer.as_ref().map_or_else(|_| json!({}), |answer| format_answer(answer).1);
    if printer.format == Format::Json {
        let ballots: Vec<Value> = vote.ballots.iter().map(|ballot| ballot_json(ballot, format_answer)).collect();
        json["vote"] = json!({ "verdict": vote.verdict.to_string(), "ballots": ballots });
    }
    let answered = vote.answer.as_ref().ok().filter(|_| vote.verdict.is_majority());
    let refused = answered.and_then(|answer| printer.find_method_error(format_answer(answer).0));
    match (&vote.answer, printer.format) {
        (_, Format::Table) if refused.is_some() => {}
        (Ok(answer), _) => printer.print_answer(None, format_answer(answer).0, json)?,
        (Err(_), Format::Json) => output::print_json(&json)?,
        (Err(_), Format::Table) => {}
    }
    if printer.format == Format::Table {
        print_as_text(vote, format_answer);
    }
    if let Some(refused) = refused {
        return Err(refused);
    }
    match &vote.verdict {
        Verdict::Agreed { .. } | Verdict::Majority { .. } => {
            vote.answer.as_ref().map(|_| ()).map_err(|trap| explain(trap.clone(), false).into())
        }
        Verdict::Disagree => Err(Failure::Damage(anyhow!(
            "no majority of the replicas agrees: DISAGREE; the answer that is shown is only the first"
        ))),
        verdict @ Verdict::Unconfirmed { .. } => {
            Err(Failure::Failed(anyhow!("fewer than a majority of the replicas responded: {verdict}")))
        }
    }
}

fn ballot_json<T>(ballot: &Ballot<T>, format_answer: AnswerFormatter<T>) -> Value {
    let mut json = match &ballot.answer {
        Ok(answer) => {
            let (response, json) = format_answer(answer);
            print::with_bytes(json, "response", response)
        }
        Err(error) => json!({ "error": failure::error_json(&error.clone().into()) }),
    };
    json["node_id"] = ballot.node_id.as_str().into();
    json["endpoint"] = ballot.endpoint.as_str().into();
    json
}

/// Prints the verdict, and each replica's answer if no majority agrees.
fn print_as_text<T: PartialEq>(vote: &Vote<T>, format_answer: AnswerFormatter<T>) {
    let mut ballots = Vec::new();
    if !vote.verdict.is_majority() {
        ballots.extend(vote.ballots.iter().map(|ballot| {
            terminal::Ballot::new(ballot, |answer| {
                let (response, json) = format_answer(answer);
                terminal::ReplicaResponse {
                    text: print::readable(response, true),
                    log_index: json["log_index"].as_u64().unwrap_or_default(),
                    digest: json["state_digest"].as_str().map(str::to_owned),
                }
            })
        }));
        if let Some(shown) = vote.ballots.iter().position(|ballot| is_shown(ballot, vote)) {
            ballots[shown].is_shown = true;
        }
    }
    terminal::print_stderr(terminal::vote_text(vote.verdict, &ballots));
}

fn is_shown<T: PartialEq>(ballot: &Ballot<T>, vote: &Vote<T>) -> bool {
    match (&ballot.answer, &vote.answer) {
        (Ok(one), Ok(answer)) => one == answer,
        (Err(one), Err(answer)) => matches!(one, Error::ModuleTrapped { .. }) && one.to_string() == answer.to_string(),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agreed_refusal_fails_like_a_call_without_a_vote() {
        let told = |verdict, answer: &'static str| {
            let mut printer = Printer {
                format: Format::Table,
                raw: false,
                typed: true,
                is_service: true,
                file: None,
                session: None,
                answered: 0,
                unanswered: 0,
                invalid_lines: None,
            };
            let vote = Vote { answer: Ok(Bytes::from(answer)), verdict, ballots: Vec::new() };
            print_vote(&mut printer, &vote, |answer| (answer, Value::Null))
        };
        let agreed = Verdict::Agreed { asked: 3 };
        assert!(told(agreed, r#"{"ok":1}"#).is_ok());
        assert!(
            matches!(told(agreed, r#"{"error":"taken"}"#), Err(Failure::Failed(why)) if why.to_string() == "taken")
        );
        assert!(matches!(told(Verdict::Disagree, r#"{"error":"taken"}"#), Err(Failure::Damage(_))));
    }
}
