//! Streams from a node that continue at another one when it fails, for subscriptions and live queries.

use std::{sync::Arc, time::Duration};

use tonic::{Status, Streaming};

use crate::{
    attempts::{Attempts, Target, after},
    channel::CallChannel,
    client::Client,
    error::{Error, Result},
    link::Link,
    race::{Attempt, PendingAnswer, Terms, race},
    retry,
};

/// If the search for a node failed, and its deadline passed at least this long ago, the caller hasn't polled the stream
/// for a while. The failure then says nothing about the nodes, so the search gets a new deadline.
const UNWATCHED: Duration = Duration::from_secs(1);

/// What a stream asks nodes for, and up to where it has been received.
pub(crate) trait Progress: Send + Sync + 'static {
    /// A message from a node.
    type Message: Send + 'static;
    /// What the caller gets from a message.
    type Item: Send;

    /// Asks a node for everything after the last item received.
    fn open(&self, channel: CallChannel) -> PendingAnswer<Streaming<Self::Message>>;

    /// Handles a message. None if it has nothing for the caller, such as a repeated event.
    fn take(&mut self, message: Self::Message) -> Option<Self::Item>;
}

/// Connects to one node after the other, and reads their messages.
pub(crate) struct Resumed<P: Progress> {
    client: Client,
    pub(crate) progress: P,
    stream: Option<Inbound<P::Message>>,
}

struct Inbound<M> {
    target: Target,
    messages: Streaming<M>,
    /// Whether the stream has delivered a message.
    served: bool,
}

impl<P: Progress> Resumed<P> {
    pub(crate) fn new(client: Client, progress: P) -> Self {
        Self { client, progress, stream: None }
    }

    /// Waits for the next item, on the present stream or a new one.
    pub(crate) async fn next(&mut self) -> Result<P::Item> {
        let client = self.client.clone();
        let mut deadline = after(client.deadline());
        let mut attempts = Attempts::new(client.pool());
        loop {
            if self.stream.is_none() {
                let progress = &self.progress;
                let open = |link: Arc<Link>, due| Attempt::wait(due, progress.open(link.channel().separate()));
                match race(&mut attempts, Terms::new(deadline, None), open).await {
                    Ok((target, messages)) => self.stream = Some(Inbound { target, messages, served: false }),
                    Err(Error::Unavailable { .. }) if deadline.elapsed() >= UNWATCHED => {
                        deadline = after(client.deadline())
                    }
                    Err(error) => return Err(error),
                }
            }
            if let Some(Inbound { target, messages, served }) = &mut self.stream {
                let judged = match messages.message().await {
                    Ok(Some(message)) => {
                        *served = true;
                        match self.progress.take(message) {
                            Some(item) => return Ok(item),
                            None => continue,
                        }
                    }
                    Ok(None) => retry::of_status(Status::unavailable("the node ended the stream"), 0),
                    Err(status) => retry::of_status(status, 0),
                };
                if *served {
                    // The stream may have served for hours, so the time limit for finding another node begins now.
                    attempts.succeeded(target);
                    deadline = after(client.deadline());
                }
                let handled = attempts.handle_failure(target, judged);
                self.stream = None;
                handled?;
            }
        }
    }
}
