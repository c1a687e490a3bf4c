//! Server streams that resume at another node after a failure, for subscriptions and live queries.

use std::{sync::Arc, time::Duration};

use tonic::{Status, Streaming};

use crate::{
    attempts::{Attempts, Target, after},
    channel::CallChannel,
    client::Client,
    error::{Error, Result},
    link::Link,
    race::{Attempt, CallOptions, PendingResponse, race},
    retry,
};

/// If reconnecting fails this long or more after its deadline, the caller wasn't polling the stream. The failure then
/// says nothing about the nodes, so reconnecting gets a new deadline.
const UNPOLLED_MIN: Duration = Duration::from_secs(1);

/// The request of a resumable stream, and the position up to which it has been received.
pub(crate) trait Progress: Send + Sync + 'static {
    /// A message from a node.
    type Message: Send + 'static;
    /// The value that a message yields to the caller.
    type Item: Send;

    /// Opens the stream at a node, starting after the last item received.
    fn open(&self, channel: CallChannel) -> PendingResponse<Streaming<Self::Message>>;

    /// Handles a message. None if it has nothing for the caller, such as a repeated event.
    fn take(&mut self, message: Self::Message) -> Option<Self::Item>;
}

/// A server stream that reconnects to another node when its node fails.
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

    /// Waits for the next item, reconnecting if necessary.
    pub(crate) async fn next(&mut self) -> Result<P::Item> {
        let client = self.client.clone();
        let mut deadline = after(client.deadline());
        let mut attempts = Attempts::new(client.pool());
        loop {
            if self.stream.is_none() {
                let progress = &self.progress;
                let open = |link: Arc<Link>, due| Attempt::wait(due, progress.open(link.channel().separate()));
                match race(&mut attempts, CallOptions::new(deadline, None), open).await {
                    Ok((target, messages)) => self.stream = Some(Inbound { target, messages, served: false }),
                    Err(Error::Unavailable { .. }) if deadline.elapsed() >= UNPOLLED_MIN => {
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
                    // The stream may have been open for hours, so the deadline for reconnecting starts now.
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
