//! Lets tests inspect a service's outgoing HTTP requests, and supply the responses.

use serde::de::DeserializeOwned;

use super::Harness;
use crate::{Answer, Service, fetch::Message};

/// An outgoing HTTP request of the service that awaits its response.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fetch {
    id: [u8; 16],
    request: Message,
}

impl Fetch {
    fn new(id: [u8; 16], request: &[u8]) -> Self {
        let request = Message::parse(request);
        if let Some(why) = request.get(":error") {
            panic!("a request of the service can't be sent: {why}");
        }
        Self { id, request }
    }

    /// Returns the HTTP method.
    #[must_use]
    pub fn method(&self) -> &str {
        self.request.get(":method").unwrap_or_default()
    }

    /// Returns the URL, with placeholders instead of secrets.
    #[must_use]
    pub fn url(&self) -> &str {
        self.request.get(":url").unwrap_or_default()
    }

    /// Returns the value of a header, by the name that the service has used.
    #[must_use]
    pub fn header(&self, name: &str) -> Option<&str> {
        self.request.get(name)
    }

    /// Whether the cluster doesn't retry the request once it may have arrived, as for a POST without an idempotency key.
    #[must_use]
    pub fn is_at_most_once(&self) -> bool {
        self.request.get(":attempts").is_some()
    }

    /// Returns the body.
    #[must_use]
    pub fn body(&self) -> &[u8] {
        &self.request.body
    }

    /// Decodes the body from JSON.
    ///
    /// # Panics
    /// If the body can't be decoded as `T`.
    #[must_use]
    pub fn json<T: DeserializeOwned>(&self) -> T {
        serde_json::from_slice(self.body()).unwrap_or_else(|error| panic!("the body is unexpected: {error}"))
    }
}

impl<S: Service> Harness<S> {
    /// Returns the outgoing HTTP requests that await a response, oldest first.
    ///
    /// # Panics
    /// If a node would reject one of the requests, because it has more secret placeholders than were declared.
    #[must_use]
    pub fn fetches(&self) -> Vec<Fetch> {
        self.machine.fetches().iter().map(|fetch| Fetch::new(fetch.id, &fetch.request)).collect()
    }

    /// Delivers the response to `fetch`. The service's callback timer runs immediately.
    ///
    /// # Panics
    /// If `fetch` already has a response.
    pub fn answer(&mut self, fetch: &Fetch, answer: &Answer) {
        let outcome = self.machine.answer(fetch.id, &answer.encode());
        self.events.extend(outcome.pushes);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "can't be sent: write a literal")]
    fn refused_request_fails_the_test_with_its_reason() {
        let _ = Fetch::new([0; 16], b":error: write a literal\n\n");
    }
}
