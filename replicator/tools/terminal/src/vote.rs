//! Formats the result of `--vote`: the verdict, and what each replica answered.

use anstyle::AnsiColor;
use replicator_client::Verdict;

use crate::{escape, paint, table, table_text};

/// One replica's response in a `--vote`, formatted for display.
#[derive(Debug, Clone)]
pub struct Ballot {
    /// The replica's name and address.
    pub server: String,
    /// The answer, or the reason why there is none.
    pub answer: Result<ReplicaResponse, String>,
    /// Whether the command prints this answer as its result.
    pub is_shown: bool,
}

/// A replica's response as text, and the log index and digest of its state.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct ReplicaResponse {
    pub text: String,
    /// Log index of the state that the answer comes from. 0 if it isn't known.
    pub log_index: u64,
    /// The replica's running digest of all outcomes up to the request. None for a query.
    pub digest: Option<String>,
}

impl Ballot {
    /// Converts a ballot of the client library. `describe` formats the module's response.
    pub fn new<T>(ballot: &replicator_client::Ballot<T>, describe: impl FnOnce(&T) -> ReplicaResponse) -> Self {
        let server = match ballot.node_id.as_str() {
            "" => ballot.endpoint.clone(),
            name => format!("{name} ({})", ballot.endpoint),
        };
        let answer = match &ballot.answer {
            Ok(answer) => Ok(describe(answer)),
            // A trap is an outcome that replicas can agree on.
            Err(trap) if ballot.is_answered() => {
                Ok(ReplicaResponse { text: escape(&trap.to_string()), ..ReplicaResponse::default() })
            }
            Err(error) => Err(escape(&error.to_string())),
        };
        Self { server, answer, is_shown: false }
    }
}

/// Formats the verdict, followed by a table of the replicas' responses unless `ballots` is empty.
pub fn vote_text<'a>(verdict: Verdict, ballots: impl IntoIterator<Item = &'a Ballot>) -> String {
    let style = paint(match verdict {
        Verdict::Agreed { .. } => AnsiColor::Green,
        Verdict::Majority { .. } | Verdict::Unconfirmed { .. } => AnsiColor::Yellow,
        Verdict::Disagree => AnsiColor::Red,
    });
    let verdict = format!("{style}{verdict}{style:#}\n");
    let mut table = table(&["", "node", "log", "digest", "answer"]);
    for Ballot { server, answer, is_shown } in ballots {
        let mark = if *is_shown { "shown" } else { "" };
        let (log_index, digest, text) = match answer {
            Ok(ReplicaResponse { text, log_index: 0, digest }) => ("-".to_owned(), digest.as_deref(), text.clone()),
            Ok(ReplicaResponse { text, log_index, digest }) => (log_index.to_string(), digest.as_deref(), text.clone()),
            Err(reason) => ("-".to_owned(), None, format!("no answer: {reason}")),
        };
        table.add_row([mark, server, &log_index, digest.unwrap_or("-"), &text]);
    }
    if table.is_empty() { verdict } else { verdict + &table_text(&mut table) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn table_shows_answers_and_silent_replicas() {
        let answer = ReplicaResponse { text: "7".into(), log_index: 12, digest: Some("ab".into()) };
        let ballots = [
            Ballot { server: "n1".into(), answer: Ok(answer), is_shown: true },
            Ballot { server: "n2".into(), answer: Err("down".into()), is_shown: false },
        ];
        let text = vote_text(Verdict::Disagree, &ballots);
        let text = anstream::adapter::strip_str(&text).to_string();
        let expected = "DISAGREE\n       NODE  LOG  DIGEST  ANSWER\nshown  n1    12   ab      7\n       n2    -    -       no answer: down\n";
        assert_eq!(text, expected);
        let agreed = vote_text(Verdict::Agreed { asked: 3 }, []);
        assert_eq!(anstream::adapter::strip_str(&agreed).to_string(), "AGREED 3/3\n");
    }
}
