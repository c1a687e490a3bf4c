//! The results of `--vote`: whether all servers gave the same response.
//!
//! A command may make several calls, for example one per page of a list. It then reports the worst result.

use std::sync::{Arc, Mutex, MutexGuard, PoisonError};

use replicator_client::{Error, Verdict};
use replicator_terminal::{Ballot, Format, ReplicaResponse, vote_text};
use serde_json::{Value, json};

/// Maximum number of characters shown of each server's response.
const SHOWN_CHARS: usize = 80;
/// Number of characters shown before the first difference, if the start of the responses is truncated.
const CONTEXT_CHARS: usize = 30;

/// The verdict for one query or request, and each server's response.
#[derive(Debug, Clone)]
pub(crate) struct Vote {
    verdict: Verdict,
    ballots: Vec<Ballot>,
}

impl Vote {
    /// Converts a vote from the client library. `describe` formats a server's response as text.
    pub(crate) fn new<T: PartialEq>(
        vote: &replicator_client::Vote<T>,
        describe: impl Fn(&T) -> ReplicaResponse,
    ) -> Self {
        let mut ballots: Vec<_> = vote.ballots.iter().map(|ballot| Ballot::new(ballot, &describe)).collect();
        if let Some(shown) = vote.ballots.iter().position(|ballot| is_same(&ballot.answer, &vote.answer)) {
            ballots[shown].is_shown = true;
        }
        Self { verdict: vote.verdict, ballots }
    }

    /// Ranks the result: 0 if all servers agree, and higher for worse results.
    fn severity(&self) -> u8 {
        match self.verdict {
            Verdict::Agreed { .. } => 0,
            Verdict::Majority { .. } => 1,
            Verdict::Unconfirmed { .. } => 2,
            Verdict::Disagree => 3,
        }
    }

    /// Formats the verdict and the servers that didn't respond. Lists all responses if they differ.
    fn text(&self) -> String {
        let differ = matches!(self.verdict, Verdict::Majority { .. } | Verdict::Disagree);
        let mut ballots = self.ballots.clone();
        ballots.retain(|ballot| differ || ballot.answer.is_err());
        cut_answers(&mut ballots);
        vote_text(self.verdict, &ballots)
    }
}

/// Whether two servers' results are equal responses, or the same trap.
fn is_same<T: PartialEq>(one: &Result<T, Error>, other: &Result<T, Error>) -> bool {
    match (one, other) {
        (Ok(one), Ok(other)) => one == other,
        (Err(one @ Error::ModuleTrapped { .. }), Err(other)) => one.to_string() == other.to_string(),
        _ => false,
    }
}

/// Truncates long responses to a window around the first character at which any two of them differ.
fn cut_answers(ballots: &mut [Ballot]) {
    let mut texts: Vec<&mut String> =
        ballots.iter_mut().filter_map(|ballot| Some(&mut ballot.answer.as_mut().ok()?.text)).collect();
    let differing = texts.iter().filter(|text| **text != texts[0]);
    let equal = differing.map(|text| text.chars().zip(texts[0].chars()).take_while(|(a, b)| a == b).count()).min();
    let start = equal.filter(|equal| equal + CONTEXT_CHARS > SHOWN_CHARS).map_or(0, |equal| equal - CONTEXT_CHARS);
    let ellipsis = |is_cut| if is_cut { "…" } else { "" };
    for text in &mut texts {
        let mut rest = text.chars().skip(start);
        let part: String = rest.by_ref().take(SHOWN_CHARS).collect();
        **text = format!("{}{part}{}", ellipsis(start > 0), ellipsis(rest.next().is_some()));
    }
}

/// The worst results of `--vote` in one command. All clones share them.
#[derive(Debug, Clone, Default)]
pub(crate) struct Votes(Arc<Mutex<WorstVotes>>);

#[derive(Debug, Default)]
struct WorstVotes {
    /// The worst result of the whole command.
    overall: Option<Vote>,
    /// The worst result since the last JSON document was printed.
    unprinted: Option<Vote>,
}

impl Votes {
    pub(crate) fn record(&self, vote: Vote) {
        let mut votes = self.lock();
        let WorstVotes { overall, unprinted } = &mut *votes;
        for worst in [overall, unprinted] {
            if worst.as_ref().is_none_or(|worst| vote.severity() > worst.severity()) {
                *worst = Some(vote.clone());
            }
        }
    }

    /// Returns the command's worst verdict as a JSON string, such as `MAJORITY 2/3`, or `None` if no vote took place.
    pub(crate) fn json(&self) -> Option<Value> {
        self.lock().overall.as_ref().map(|vote| vote.verdict.to_string().into())
    }

    /// Adds the worst verdict since the previous JSON document to `json`, with each server's response unless all agree.
    pub(crate) fn add_to(&self, json: &mut Value) {
        if let Some(vote) = self.lock().unprinted.take() {
            json["vote"] = vote.verdict.to_string().into();
            if vote.severity() > 0 {
                json["ballots"] = vote.ballots.iter().map(ballot_json).collect();
            }
        }
    }

    /// Prints the command's worst verdict on standard error, in table format only. Returns an exit code unless a
    /// majority agreed.
    pub(crate) fn report(&self, format: Format) -> Option<u8> {
        let votes = self.lock();
        let vote = votes.overall.as_ref()?;
        if format == Format::Table {
            replicator_terminal::print_stderr(vote.text());
        }
        match vote.verdict {
            Verdict::Agreed { .. } | Verdict::Majority { .. } => None,
            Verdict::Unconfirmed { .. } => Some(1),
            Verdict::Disagree => Some(3),
        }
    }

    fn lock(&self) -> MutexGuard<'_, WorstVotes> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

fn ballot_json(Ballot { server, answer, .. }: &Ballot) -> Value {
    match answer {
        Ok(ReplicaResponse { text, log_index, digest: Some(digest) }) => {
            json!({ "server": server, "answer": format!("at log index {log_index}, digest {digest}: {text}") })
        }
        Ok(ReplicaResponse { text, .. }) => json!({ "server": server, "answer": text }),
        Err(reason) => json!({ "server": server, "silent": reason }),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn vote(verdict: Verdict, answers: &[Result<&str, &str>]) -> Vote {
        let ballots = answers.iter().zip(1..).map(|(answer, n)| Ballot {
            server: format!("n{n}"),
            answer: answer
                .map(|text| ReplicaResponse { text: text.to_owned(), ..ReplicaResponse::default() })
                .map_err(str::to_owned),
            is_shown: false,
        });
        Vote { verdict, ballots: ballots.collect() }
    }

    #[test]
    fn worst_vote_decides_the_exit_code() {
        let votes = Votes::default();
        assert_eq!((votes.json(), votes.report(Format::Json)), (None, None));
        for (verdict, expected, code) in [
            (Verdict::Agreed { asked: 3 }, "AGREED 3/3", None),
            (Verdict::Unconfirmed { answered: 1, asked: 3 }, "UNCONFIRMED 1/3", Some(1)),
            (Verdict::Majority { agreeing: 2, asked: 3 }, "UNCONFIRMED 1/3", Some(1)),
            (Verdict::Disagree, "DISAGREE", Some(3)),
            (Verdict::Agreed { asked: 3 }, "DISAGREE", Some(3)),
        ] {
            votes.record(vote(verdict, &[]));
            assert_eq!((votes.json(), votes.report(Format::Json)), (Some(expected.into()), code));
        }
    }

    #[test]
    fn long_answers_are_cut_around_their_first_difference() {
        for length in 0..200 {
            let [right, wrong] = ["ä", "ö"].map(|word| format!("{}{word}{}", "é".repeat(length), "!".repeat(1_500)));
            let vote = vote(Verdict::Majority { agreeing: 2, asked: 3 }, &[Ok(&right), Ok(&right), Ok(&wrong)]);
            let text = vote.text();
            assert_eq!((text.matches("ä!").count(), text.matches("ö!").count()), (2, 1), "{text}");
            assert!(text.lines().all(|line| line.chars().count() <= 120), "{text}");
            assert_eq!(ballot_json(&vote.ballots[2])["answer"], wrong, "JSON has the whole answer");
        }
    }

    #[test]
    fn differing_and_silent_servers_are_shown() {
        let servers = |vote: &Vote| -> Vec<String> {
            let text = vote.text();
            ["n1", "n2", "n3"].into_iter().filter(|server| text.contains(server)).map(str::to_owned).collect()
        };
        let agreed = vote(Verdict::Agreed { asked: 2 }, &[Ok("a"), Ok("a")]);
        assert_eq!(servers(&agreed), [""; 0]);
        let unconfirmed = vote(Verdict::Unconfirmed { answered: 1, asked: 3 }, &[Ok("a"), Err("down"), Err("down")]);
        assert_eq!(servers(&unconfirmed), ["n2", "n3"]);
        let disagree = vote(Verdict::Disagree, &[Ok("a"), Ok("b"), Err("down")]);
        assert_eq!(servers(&disagree), ["n1", "n2", "n3"]);
        let votes = Votes::default();
        votes.record(disagree);
        let mut json = json!({});
        votes.add_to(&mut json);
        assert_eq!(json["ballots"][1], json!({ "server": "n2", "answer": "b" }));
        assert_eq!(json["ballots"][2], json!({ "server": "n3", "silent": "down" }));
        let mut next = json!({});
        votes.add_to(&mut next);
        assert_eq!(next, json!({}), "a document has only the votes that it depends on");
    }
}
