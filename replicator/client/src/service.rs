//! Calls the methods of services that are written with the crate `service`. `replicator module client --grpc` generates
//! a typed wrapper for each method.

use std::{fmt, marker::PhantomData, sync::Arc};

use bytes::Bytes;
use serde::{Deserialize, Serialize, Serializer, de::DeserializeOwned, ser::SerializeMap as _};
use tokio::sync::Mutex;

use crate::{Client, Consistency, Cursor, Error, Executed, KeepAlive, LiveQuery, Pipeline, Result, Subscription};

/// A service on a cluster, whose methods are called by name, with arguments that serde can encode as JSON.
///
/// Clones share a session, which is opened by the first request. Many requests can run at once.
///
/// ```no_run
/// # async fn example(client: replicator_client::Client) -> Result<(), Box<dyn std::error::Error>> {
/// use std::collections::BTreeMap;
///
/// use replicator_client::Service;
///
/// let counter = Service::new(client);
/// let value: i64 = counter.call::<_, String>("add", &BTreeMap::from([("amount", 3)])).await?;
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Service {
    client: Client,
    /// The idempotency key for requests, if set by [`Service::with_key`].
    key: Option<Arc<str>>,
    /// None before the first request, and after the session was lost.
    requests: Arc<Mutex<Option<Arc<Requests>>>>,
}

/// The session of a [`Service`].
#[derive(Debug)]
struct Requests {
    pipeline: Pipeline,
    _keep_alive: KeepAlive,
}

/// The error of a call to a service's method.
#[derive(Debug, Clone, thiserror::Error)]
pub enum CallError<E: fmt::Debug> {
    /// The method has returned this error. Nothing has changed.
    #[error("refused: {0:?}")]
    Refused(E),
    /// The service rejected the call as malformed, or JSON encoding or decoding failed in the client.
    #[error("{0}")]
    Invalid(String),
    /// The call failed in the cluster or in transit. [`Error::is_outcome_unknown`] says whether it may have been
    /// executed.
    #[error(transparent)]
    Failed(#[from] Error),
}

/// A call as JSON, such as `{"$once": "KEY", "book": {"seat": "A1"}}`.
struct Call<'a, A> {
    key: Option<&'a str>,
    method: &'a str,
    arguments: &'a A,
}

impl<A: Serialize> Serialize for Call<'_, A> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        let mut call = serializer.serialize_map(None)?;
        if let Some(key) = self.key {
            call.serialize_entry("$once", key)?;
        }
        call.serialize_entry(self.method, self.arguments)?;
        call.end()
    }
}

/// A service's JSON reply: `{"ok": …}`, `{"error": …}` or `{"invalid": "…"}`.
#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum ServiceReply<T, E> {
    Ok(T),
    Error(E),
    Invalid(String),
}

impl Service {
    /// Creates a handle for the service on `client`'s cluster. Sends nothing.
    #[must_use]
    pub fn new(client: Client) -> Self {
        Self { client, key: None, requests: Arc::default() }
    }

    /// Returns a handle with the idempotency key `key`, for one request. Repeating the request with that key within a
    /// day returns the first result without executing it again, so it is safe after an unknown outcome.
    #[must_use]
    pub fn with_key(&self, key: &str) -> Self {
        Self { key: Some(key.into()), ..self.clone() }
    }

    /// Returns the client of the cluster.
    #[must_use]
    pub fn client(&self) -> &Client {
        &self.client
    }

    /// Executes a request exactly once.
    ///
    /// # Errors
    /// The method's own error, or a failure to execute the call.
    pub async fn call<T, E>(&self, method: &str, arguments: &impl Serialize) -> Result<T, CallError<E>>
    where
        T: DeserializeOwned,
        E: DeserializeOwned + fmt::Debug,
    {
        let request = encode(self.key.as_deref(), method, arguments)?;
        let executed = self.execute(request).await?;
        decode(method, &executed.response)
    }

    /// Executes a query. Its result reflects all changes that were acknowledged before.
    ///
    /// # Errors
    /// As [`Service::call`].
    pub async fn query<T, E>(&self, method: &str, arguments: &impl Serialize) -> Result<T, CallError<E>>
    where
        T: DeserializeOwned,
        E: DeserializeOwned + fmt::Debug,
    {
        let query = encode(None, method, arguments)?;
        let answer = self.client.query(query, Consistency::Linearizable, None).await?;
        decode(method, &answer.response)
    }

    /// Watches a query: returns its result now, and again after each change, even if the nodes can't be reached for a
    /// while.
    #[must_use]
    pub fn watch<T, E>(&self, method: &str, arguments: &impl Serialize) -> LiveResults<T, E> {
        // If encoding fails, send an empty query, which the service rejects.
        let query = encode::<()>(None, method, arguments).unwrap_or_default();
        LiveResults { query: self.client.watch(query, None), method: method.to_owned(), kind: PhantomData }
    }

    /// Subscribes to `topic`, starting after the cursor `after`, or with new events if that is `None`. `T` is an enum
    /// with a variant for each event type.
    #[must_use]
    pub fn subscribe<T>(&self, topic: &str, after: Option<Cursor>) -> ServiceEvents<T> {
        ServiceEvents { subscription: self.client.subscribe(None, [topic], after), kind: PhantomData }
    }

    async fn execute(&self, request: Bytes) -> Result<Executed> {
        let requests = self.requests().await?;
        match requests.pipeline.submit(request.clone()).await {
            Ok(outcome) => match outcome.await {
                // An earlier request was rejected, so this request never executes. Retry in a new session.
                Err(Error::PipelineBroken) => {}
                outcome => return outcome,
            },
            Err(error @ Error::SessionBusy { .. }) => return Err(error),
            // The session ended before it accepted the request, for example because the cluster was restored.
            Err(_) => {}
        }
        self.forget(&requests).await;
        self.requests().await?.pipeline.submit(request).await?.await
    }

    /// Returns the session for requests, and opens one if there is none.
    async fn requests(&self) -> Result<Arc<Requests>> {
        let mut current = self.requests.lock().await;
        if let Some(requests) = &*current {
            return Ok(Arc::clone(requests));
        }
        let session = self.client.open_session(None).await?;
        let pipeline = session.pipeline(session.window() as usize).await?;
        let requests = Arc::new(Requests { pipeline, _keep_alive: session.keep_alive_in_background() });
        *current = Some(Arc::clone(&requests));
        Ok(requests)
    }

    /// Forgets a lost session, unless another call has replaced it already.
    async fn forget(&self, lost: &Arc<Requests>) {
        let mut current = self.requests.lock().await;
        if current.as_ref().is_some_and(|requests| Arc::ptr_eq(requests, lost)) {
            *current = None;
        }
    }
}

/// The results of a query. Made by [`Service::watch`].
pub struct LiveResults<T, E> {
    query: LiveQuery,
    method: String,
    kind: PhantomData<fn() -> (T, E)>,
}

impl<T: DeserializeOwned, E: DeserializeOwned + fmt::Debug> LiveResults<T, E> {
    /// Waits for the first result, or for the next changed result. Returns `None` after a fatal error.
    ///
    /// # Errors
    /// An error of the query itself doesn't end the stream.
    pub async fn next(&mut self) -> Option<Result<T, CallError<E>>> {
        let answer = self.query.next().await?;
        Some(answer.map_err(CallError::Failed).and_then(|answer| decode(&self.method, &answer.response)))
    }

    /// Returns the log position of the last result. Pass it to [`Service::subscribe`] to get the events after that
    /// result.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.query.cursor()
    }
}

/// The events of a topic. Made by [`Service::subscribe`].
pub struct ServiceEvents<T> {
    subscription: Subscription,
    kind: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> ServiceEvents<T> {
    /// Waits for the next event. Returns `None` after a fatal error.
    ///
    /// # Errors
    /// As [`Subscription::next`], or [`CallError::Invalid`] if this program doesn't know the event.
    pub async fn next(&mut self) -> Option<Result<T, CallError<()>>> {
        let event = self.subscription.next().await?;
        let read = |payload: Bytes| {
            serde_json::from_slice(&payload)
                .map_err(|error| CallError::Invalid(format!("{}: {error}", String::from_utf8_lossy(&payload))))
        };
        Some(event.map_err(CallError::Failed).and_then(|push| read(push.payload)))
    }

    /// Waits until a node has confirmed the start of the subscription, so that no later event is missed.
    ///
    /// # Errors
    /// As [`Subscription::established`].
    pub async fn established(&mut self) -> Result<Cursor> {
        self.subscription.established().await
    }

    /// Returns the position up to which all events have been returned.
    #[must_use]
    pub fn cursor(&self) -> Option<Cursor> {
        self.subscription.cursor()
    }
}

fn encode<E: fmt::Debug>(key: Option<&str>, method: &str, arguments: &impl Serialize) -> Result<Bytes, CallError<E>> {
    let encoded = serde_json::to_vec(&Call { key, method, arguments });
    encoded.map(Bytes::from).map_err(|error| CallError::Invalid(format!("{method}: {error}")))
}

fn decode<T: DeserializeOwned, E: DeserializeOwned + fmt::Debug>(
    method: &str,
    answer: &[u8],
) -> Result<T, CallError<E>> {
    match serde_json::from_slice(answer) {
        Ok(ServiceReply::Ok(result)) => Ok(result),
        Ok(ServiceReply::Error(error)) => Err(CallError::Refused(error)),
        Ok(ServiceReply::Invalid(why)) => Err(CallError::Invalid(why)),
        Err(error) => Err(CallError::Invalid(format!("{method}: {error}: {}", String::from_utf8_lossy(answer)))),
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use super::*;

    #[test]
    fn calls_begin_with_their_key() {
        let arguments = BTreeMap::from([("seat", "A1")]);
        for (key, expected) in
            [(None, r#"{"book":{"seat":"A1"}}"#), (Some("k"), r#"{"$once":"k","book":{"seat":"A1"}}"#)]
        {
            assert_eq!(encode::<()>(key, "book", &arguments).unwrap(), expected);
        }
    }

    #[test]
    fn answers_become_results() {
        let read = |answer: &str| decode::<u128, String>("free", answer.as_bytes()).map_err(|error| error.to_string());
        assert_eq!(read(r#"{"ok": 340282366920938463463374607431768211455}"#), Ok(u128::MAX));
        assert_eq!(read(r#"{"error": "taken"}"#), Err(r#"refused: "taken""#.to_owned()));
        assert_eq!(read(r#"{"invalid": "no method"}"#), Err("no method".to_owned()));
        assert!(read(r#"{"ok": "one"}"#).unwrap_err().starts_with("free: "));
    }
}
