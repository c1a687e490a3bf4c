//! Client-side voting: sends one request to every replica, and compares the responses. A faulty replica is outvoted,
//! and its [`Ballot`] identifies it.

mod calls;
mod poll;
mod tally;

use std::fmt;

use self::{
    poll::ask_all,
    tally::{Comparable, count, is_outcome, is_same},
};
use crate::error::{Error, Result};

/// The replicas' responses to one request, and the result of comparing them.
///
/// ```no_run
/// # async fn example(session: replicator_client::Session) -> replicator_client::Result<()> {
/// let vote = session.execute_vote("transfer 10 from a to b").await?;
/// println!("{}", vote.verdict); // AGREED 3/3
/// for ballot in &vote.ballots {
///     match &ballot.answer {
///         Ok(done) => println!("{} at {}: {:?}", ballot.node_id, ballot.endpoint, done.response),
///         Err(error) => println!("{} at {}: {error}", ballot.node_id, ballot.endpoint),
///     }
/// }
/// let done = vote.answer?; // an error only if the module trapped
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Vote<T> {
    /// The majority's response, or without a majority the first reply or trap among the ballots. The only possible
    /// error is [`Error::ModuleTrapped`](crate::Error::ModuleTrapped), which is a regular outcome.
    pub answer: Result<T>,
    /// How many replicas agree.
    pub verdict: Verdict,
    /// One ballot for each replica.
    pub ballots: Vec<Ballot<T>>,
}

/// One replica's response in a [`Vote`].
#[derive(Debug, Clone)]
pub struct Ballot<T> {
    /// The replica's name, or empty if it isn't known.
    pub node_id: String,
    /// The replica's address.
    pub endpoint: String,
    /// The replica's response, or the failure to get one. Traps and rejections such as [`Error::SessionExpired`] count
    /// as responses.
    pub answer: Result<T>,
}

impl<T> Ballot<T> {
    /// Whether the replica answered. False if it could not be reached or could not serve.
    #[must_use]
    pub fn is_answered(&self) -> bool {
        match &self.answer {
            Ok(_) => true,
            // A reason in these errors only says why the replica couldn't serve, so it isn't a response.
            Err(Error::Unavailable { .. } | Error::OutcomeUnknown { .. }) => false,
            Err(error) => error.reason().is_some(),
        }
    }
}

/// The level of agreement among the replicas. Displayed as `AGREED 3/3`, `MAJORITY 2/3`, `DISAGREE` or
/// `UNCONFIRMED 1/3`.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Verdict {
    /// All replicas gave the same answer.
    Agreed {
        /// Number of replicas.
        asked: usize,
    },
    /// More than half of the replicas gave the same response. The others differed or didn't respond.
    Majority {
        /// How many replicas gave the majority's answer.
        agreeing: usize,
        /// Number of replicas.
        asked: usize,
    },
    /// Answers differ, and there is no majority.
    Disagree,
    /// All answers are equal, but too few replicas answered.
    Unconfirmed {
        /// How many replicas answered.
        answered: usize,
        /// Number of replicas.
        asked: usize,
    },
}

impl Verdict {
    /// Whether a majority of the replicas agrees.
    #[must_use]
    pub fn is_majority(&self) -> bool {
        matches!(self, Self::Agreed { .. } | Self::Majority { .. })
    }
}

impl fmt::Display for Verdict {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Agreed { asked } => write!(f, "AGREED {asked}/{asked}"),
            Self::Majority { agreeing, asked } => write!(f, "MAJORITY {agreeing}/{asked}"),
            Self::Disagree => f.write_str("DISAGREE"),
            Self::Unconfirmed { answered, asked } => write!(f, "UNCONFIRMED {answered}/{asked}"),
        }
    }
}
