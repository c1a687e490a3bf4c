//! A request or a query that is sent to all replicas, so that their answers can be compared.

use bytes::Bytes;
use replicator_proto::replicator::v1::{Consistency, QueryResponse};

use super::{Ballot, Vote, ask_all, count, is_outcome};
use crate::{
    attempts::after,
    client::{Answer, Client, service},
    error::{Error, Result},
    session::{Executed, Session},
};

impl Session {
    /// Executes `request` by sending it to every replica, under one number, and compares their answers. It is executed
    /// once, and each replica answers with its own result of that execution.
    ///
    /// The replicas are the voters in the cluster's status, or the configured endpoints if no node answers. Each is
    /// tried until the client's deadline. After a majority agrees, attempts begin for one more second only. Answers are
    /// compared by response or trap, log index, epoch and digest. The winning answer is the session's outcome.
    ///
    /// # Errors
    /// As [`Session::execute`], if the majority returns the error. [`Error::OutcomeUnknown`] or [`Error::Unavailable`]
    /// if no replica answers. [`Error::OutcomeUnknown`] if only a minority answers, with refusals, while others may
    /// have executed the request. A trap is in [`Vote::answer`].
    pub async fn execute_vote(&self, request: impl Into<Bytes>) -> Result<Vote<Executed>> {
        let (mut sequencer, deadline, message) = self.begin(request.into(), self.client().deadline()).await?;
        let sequence = message.sequence;
        let ask = |channel| {
            let message = message.clone();
            async move { Ok(service(channel).execute(message).await?.map(|done| Executed::new(sequence, done))) }
        };
        let ballots = ask_all(self.client(), deadline, Some(sequence), message.request.len(), ask).await;
        let silence = unanswered(&ballots);
        let Some((verdict, winner)) = count(&ballots) else {
            if !silence.is_outcome_unknown() {
                sequencer.withdraw(sequence);
            }
            return Err(silence);
        };
        // A refusal by one replica says nothing about the others, which may have executed the request. So its number
        // must not be used again.
        if silence.is_outcome_unknown() && !verdict.is_majority() && !is_outcome(&ballots[winner].answer) {
            return Err(silence);
        }
        match self.record_outcome(&mut sequencer, sequence, ballots[winner].answer.clone()) {
            Err(refusal) if !matches!(refusal, Error::ModuleTrapped { .. }) => Err(refusal),
            answer => Ok(Vote { answer, verdict, ballots }),
        }
    }
}

impl Client {
    /// Runs [`Client::query`] at every replica, each of which answers from its own state, and compares the answers.
    ///
    /// The replicas are the voters in the cluster's status, or the configured endpoints if no node answers. Each is
    /// tried until the client's deadline. After a majority agrees, attempts begin for one more second only. Answers are
    /// compared by their responses. If somebody writes at the same time, correct replicas may differ.
    ///
    /// ```no_run
    /// # async fn example(client: replicator_client::Client) -> replicator_client::Result<()> {
    /// use replicator_client::Consistency;
    ///
    /// let vote = client.query_vote("read", Consistency::Linearizable, None).await?;
    /// println!("{}: {:?}", vote.verdict, vote.answer?.response); // MAJORITY 2/3: …
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// As [`Client::query`], if the majority returns the error, or if no replica answers. A trap is in
    /// [`Vote::answer`].
    pub async fn query_vote(
        &self,
        request: impl Into<Bytes>,
        consistency: Consistency,
        session: Option<&Session>,
    ) -> Result<Vote<Answer>> {
        let (query, lineage) = self.query_request(request.into(), consistency, session);
        let ask = |channel| {
            let query = query.clone();
            async move { service(channel).query(query).await }
        };
        let deadline = after(self.deadline());
        let mut ballots = ask_all(self, deadline, None, query.request.len(), &ask).await;
        // In an idle cluster, the query itself makes each replica advance the log's time.
        if has_answers_of_different_states(&ballots) {
            let again = ask_all(self, deadline, None, query.request.len(), &ask).await;
            let answered = |ballots: &[Ballot<_>]| ballots.iter().filter(|ballot| ballot.is_answered()).count();
            if answered(&again) >= answered(&ballots) {
                ballots = again;
            }
        }
        let Some((verdict, winner)) = count(&ballots) else {
            return Err(unanswered(&ballots));
        };
        self.saw_answer(&query, lineage, &ballots[winner].answer);
        let ballots = ballots.into_iter().map(|Ballot { node_id, endpoint, answer }| {
            let answer = answer.map(Answer::from);
            Ballot { node_id, endpoint, answer }
        });
        let ballots: Vec<_> = ballots.collect();
        match ballots[winner].answer.clone() {
            Err(refusal) if !matches!(refusal, Error::ModuleTrapped { .. }) => Err(refusal),
            answer => Ok(Vote { answer, verdict, ballots }),
        }
    }
}

/// Whether the responses differ, and the replicas' log indexes can explain that.
fn has_answers_of_different_states(ballots: &[Ballot<QueryResponse>]) -> bool {
    let answers = || ballots.iter().filter_map(|ballot| ballot.answer.as_ref().ok());
    answers().any(|one| answers().any(|other| one.log_index != other.log_index && one.response != other.response))
}

/// The error for a vote without a result, from the replicas that did not answer: an unknown outcome, if the request may
/// have reached one of them.
fn unanswered<T>(ballots: &[Ballot<T>]) -> Error {
    let silent = || ballots.iter().filter(|ballot| !ballot.is_answered());
    let errors = || silent().filter_map(|ballot| ballot.answer.as_ref().err());
    let unknown = errors().find(|error| error.is_outcome_unknown());
    unknown.or_else(|| errors().next()).cloned().unwrap_or(Error::NoEndpoints)
}
