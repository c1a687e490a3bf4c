//! A request or a query that is sent to all replicas, so that their answers can be compared.

use bytes::Bytes;
use replicator_proto::{
    VOTE_KEY,
    replicator::v1::{Consistency, QueryResponse},
};

use super::{Ballot, Vote, ask_all, count, is_outcome};
use crate::{
    attempts::after,
    client::{Answer, Client, service},
    error::{Error, Result},
    session::{Executed, Session},
};

impl Session {
    /// Sends `request` to every replica with the same sequence number, and compares the responses. The request is
    /// logged once, and each replica returns its own result of applying that entry.
    ///
    /// The replicas are the voters in the cluster's status, or the configured endpoints if no node responds. Each is
    /// retried until the client's deadline, or for one more second once a majority agrees. Responses are compared by
    /// reply or trap, log index, epoch and digest. The winning response is the session's outcome.
    ///
    /// # Errors
    /// As [`Session::execute`], if the majority returns the error. [`Error::OutcomeUnknown`] or [`Error::Unavailable`]
    /// if no replica responds. [`Error::OutcomeUnknown`] if only a minority responds, with rejections, while others may
    /// have executed the request. A trap is returned in [`Vote::answer`].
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
        // A minority's rejection says nothing about the unresponsive replicas, which may have executed the request. So
        // its sequence number must not be reused.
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
    /// The replicas are the voters in the cluster's status, or the configured endpoints if no node responds. Each is
    /// retried until the client's deadline, or for one more second once a majority agrees. Only the module's replies
    /// are compared. Concurrent writes can make correct replicas differ. The query gets fixed random numbers.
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
    /// As [`Client::query`], if the majority returns the error, or if no replica answers. [`Error::SeveralClusters`] if
    /// `session` is `None` and the endpoints belong to several clusters. A trap is in [`Vote::answer`].
    pub async fn query_vote(
        &self,
        request: impl Into<Bytes>,
        consistency: Consistency,
        session: Option<&Session>,
    ) -> Result<Vote<Answer>> {
        if session.is_none() {
            self.check_one_cluster().await?;
        }
        let (query, lineage) = self.query_request(request.into(), consistency, session);
        let ask = |channel| {
            let mut query = tonic::Request::new(query.clone());
            query.metadata_mut().insert(VOTE_KEY, 1.into());
            async move { service(channel).query(query).await }
        };
        let deadline = after(self.deadline());
        let mut ballots = ask_all(self, deadline, None, query.request.len(), &ask).await;
        // The replicas may have read different log indexes even in an idle cluster, where the query itself triggers
        // entries that advance the log's time. So ask once more.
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

/// Whether two replicas returned different responses from different log indexes, so that lag may explain the
/// difference.
fn has_answers_of_different_states(ballots: &[Ballot<QueryResponse>]) -> bool {
    let answers = || ballots.iter().filter_map(|ballot| ballot.answer.as_ref().ok());
    answers().any(|one| answers().any(|other| one.log_index != other.log_index && one.response != other.response))
}

/// Picks the error to report from the replicas that didn't respond, preferring an error with an unknown outcome.
fn unanswered<T>(ballots: &[Ballot<T>]) -> Error {
    let silent = || ballots.iter().filter(|ballot| !ballot.is_answered());
    let errors = || silent().filter_map(|ballot| ballot.answer.as_ref().err());
    let unknown = errors().find(|error| error.is_outcome_unknown());
    unknown.or_else(|| errors().next()).cloned().unwrap_or(Error::NoEndpoints)
}
