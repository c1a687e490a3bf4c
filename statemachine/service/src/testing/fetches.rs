//! Answers the HTTP requests of a service, in place of other servers.

use serde::de::DeserializeOwned;

use super::Harness;
use crate::{Answer, Service, fetch::Message};

/// An HTTP request of the service that waits for its answer.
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

    /// Whether the request is sent [at most once](crate::Request::at_most_once).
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
    /// If the body has another form.
    #[must_use]
    pub fn json<T: DeserializeOwned>(&self) -> T {
        serde_json::from_slice(self.body()).unwrap_or_else(|error| panic!("the body is unexpected: {error}"))
    }
}

impl<S: Service> Harness<S> {
    /// Returns the HTTP requests that wait for their answers, oldest first.
    ///
    /// # Panics
    /// If a node wouldn't send one of them, because it has more placeholders than were announced.
    #[must_use]
    pub fn fetches(&self) -> Vec<Fetch> {
        self.machine.fetches().iter().map(|fetch| Fetch::new(fetch.id, &fetch.request)).collect()
    }

    /// Answers a request. The service's timer runs at once.
    ///
    /// # Panics
    /// If the request has an answer already.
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
