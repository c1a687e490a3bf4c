//! Compares the replicas' answers to one request, and finds the majority's answer. No I/O.

use replicator_proto::replicator::v1::QueryResponse;

use super::{Ballot, Verdict};
use crate::{
    error::{Error, Result},
    session::Executed,
};

/// A response that can be compared across replicas.
pub(super) trait Comparable {
    /// Whether two replicas agree if they give these answers.
    fn is_same(&self, other: &Self) -> bool;

    fn node_id(&self) -> &str;
}

/// All replicas report the result of the same log entry, so all fields but the node's name must match.
impl Comparable for Executed {
    fn is_same(&self, other: &Self) -> bool {
        self.response == other.response
            && (self.log_index, self.epoch, self.state_digest) == (other.log_index, other.epoch, other.state_digest)
    }

    fn node_id(&self) -> &str {
        &self.node_id
    }
}

/// Each replica answers at its own log index, so only the response counts.
impl Comparable for QueryResponse {
    fn is_same(&self, other: &Self) -> bool {
        self.response == other.response
    }

    fn node_id(&self) -> &str {
        &self.node_id
    }
}

/// Whether two replicas gave the same response. A ballot without a response matches nothing.
pub(super) fn is_same<T: Comparable>(one: &Ballot<T>, other: &Ballot<T>) -> bool {
    match (&one.answer, &other.answer) {
        (Ok(one), Ok(other)) => one.is_same(other),
        (
            Err(Error::ModuleTrapped { message: m1, log_index: l1, state_digest: d1 }),
            Err(Error::ModuleTrapped { message: m2, log_index: l2, state_digest: d2 }),
        ) => (m1, l1, d1) == (m2, l2, d2),
        (Err(e1), Err(e2)) => one.is_answered() && other.is_answered() && e1.reason() == e2.reason(),
        _ => false,
    }
}

/// Whether the module ran, and replied or trapped, as opposed to the request being rejected.
pub(super) fn is_outcome<T>(answer: &Result<T>) -> bool {
    matches!(answer, Ok(_) | Err(Error::ModuleTrapped { .. }))
}

/// The verdict, and the index of the winning ballot. None if no replica answered.
pub(super) fn count<T: Comparable>(ballots: &[Ballot<T>]) -> Option<(Verdict, usize)> {
    let asked = ballots.len();
    let answered: Vec<usize> = (0..asked).filter(|&at| ballots[at].is_answered()).collect();
    let alike = |at: usize| answered.iter().filter(|&&other| is_same(&ballots[at], &ballots[other])).count();
    let &first = answered.first()?;
    let majority = answered.iter().copied().map(|at| (at, alike(at))).find(|&(_, alike)| alike > asked / 2);
    Some(match majority {
        Some((at, all)) if all == asked => (Verdict::Agreed { asked }, at),
        Some((at, agreeing)) => (Verdict::Majority { agreeing, asked }, at),
        None if alike(first) == answered.len() => (Verdict::Unconfirmed { answered: answered.len(), asked }, first),
        None => {
            let outcome = answered.iter().copied().find(|&at| is_outcome(&ballots[at].answer));
            (Verdict::Disagree, outcome.unwrap_or(first))
        }
    })
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;
    use replicator_types::{Digest, Epoch, LogIndex, Sequence};
    use tonic::Status;

    use super::*;

    fn ballot(answer: Result<Executed>) -> Ballot<Executed> {
        Ballot { node_id: String::new(), endpoint: String::new(), answer }
    }

    fn executed(response: &'static str) -> Executed {
        Executed {
            sequence: Sequence(1),
            response: Bytes::from_static(response.as_bytes()),
            log_index: LogIndex(7),
            epoch: Epoch(1),
            node_id: "n1".into(),
            state_digest: Digest(3),
        }
    }

    /// Counts one ballot for each character: a letter is a response, `!` a trap, `x` a refusal, `-` no answer.
    fn verdict(answers: &str) -> (String, usize) {
        let ballots: Vec<_> = answers
            .chars()
            .map(|letter| match letter {
                '-' => Err(Error::Rpc(Box::new(Status::internal("down")))),
                'x' => Err(Error::SessionExpired { message: String::new() }),
                '!' => Err(Error::ModuleTrapped {
                    message: "out of fuel".into(),
                    log_index: LogIndex(7),
                    state_digest: Digest(3),
                }),
                'a' => Ok(executed("a")),
                _ => Ok(executed("b")),
            })
            .map(ballot)
            .collect();
        count(&ballots).map_or(("NOBODY".into(), 0), |(verdict, at)| (verdict.to_string(), at))
    }

    #[test]
    fn majority_of_all_replicas_wins() {
        for (answers, expected, winner) in [
            ("aaa", "AGREED 3/3", 0),
            ("a", "AGREED 1/1", 0),
            ("!!!", "AGREED 3/3", 0),
            ("baa", "MAJORITY 2/3", 1),
            ("-aa", "MAJORITY 2/3", 1),
            ("x!!", "MAJORITY 2/3", 1),
            ("baaa-", "MAJORITY 3/5", 1),
            ("ab!", "DISAGREE", 0),
            ("aabb", "DISAGREE", 0),
            ("-ba", "DISAGREE", 1),
            ("xab", "DISAGREE", 1),
            ("-a-", "UNCONFIRMED 1/3", 1),
            ("aa--", "UNCONFIRMED 2/4", 0),
            ("---", "NOBODY", 0),
        ] {
            assert_eq!(verdict(answers), (expected.to_owned(), winner), "{answers}");
        }
    }

    #[test]
    fn executions_are_compared_with_log_index_and_digest() {
        let first = executed("a");
        for other in [
            Executed { log_index: LogIndex(8), ..first.clone() },
            Executed { epoch: Epoch(2), ..first.clone() },
            Executed { state_digest: Digest(4), ..first.clone() },
        ] {
            assert!(!first.is_same(&other), "{other:?}");
        }
        assert!(first.is_same(&Executed { node_id: "n2".into(), ..first.clone() }));
    }

    #[test]
    fn queries_are_compared_by_response_only() {
        let answer = |log_index, response| QueryResponse { response, log_index, ..Default::default() };
        assert!(answer(1, Bytes::new()).is_same(&answer(2, Bytes::new())));
        assert!(!answer(1, Bytes::new()).is_same(&answer(1, Bytes::from_static(b"x"))));
    }
}
