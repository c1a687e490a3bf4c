//! hall 1.0.0, as its module describes itself. Made by `replicator module client`: make it again rather than change it.

pub use replicator_client::{CallError, Client, Service};

/// The booking of a seat.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Booking {
    /// The code that is needed to pay for the seat.
    pub code: String,
    #[serde(default)]
    pub hold: Option<TimerId>,
    /// Who has booked the seat.
    pub name: String,
    /// When an unpaid seat is released, in milliseconds since 1970. None after payment.
    #[serde(default)]
    pub until_ms: Option<i64>,
}

/// An event: a seat was booked or released.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct Changed {
    /// Whether the seat can be booked now.
    pub free: bool,
    /// The seat's name.
    pub seat: String,
}

/// Why a request for a seat was refused.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum Refusal {
    #[serde(rename = "taken")]
    Taken,
    #[serde(rename = "unknown")]
    Unknown,
    #[serde(rename = "not_held")]
    NotHeld,
}

/// Identifies a timer. It can be stored in the state.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub struct TimerId {
    pub due_us: i64,
    pub number: u64,
}

/// Any event.
#[derive(Debug, Clone, PartialEq, serde::Serialize, serde::Deserialize)]
pub enum Event {
    /// See [`Changed`].
    Changed(Changed),
}

/// The service.
#[derive(Debug)]
pub struct Hall(pub replicator_client::Service);

impl Hall {
    /// The service, for one call with a key of your own: a repeat with the same key gets the first answer, and is not executed again.
    pub fn with_key(&self, key: &str) -> Self {
        Self(self.0.with_key(key))
    }

    /// Holds a seat until it is paid for.
    pub async fn book(&self, seat: String, name: String) -> Result<Booking, replicator_client::CallError<Refusal>> {
        #[derive(serde::Serialize)]
        struct __Arguments { seat: String, name: String }
        self.0.call("book", &__Arguments { seat, name }).await
    }

    /// Books several seats, or none.
    pub async fn book_all(&self, seats: Vec<String>, name: String) -> Result<Vec<Booking>, replicator_client::CallError<Refusal>> {
        #[derive(serde::Serialize)]
        struct __Arguments { seats: Vec<String>, name: String }
        self.0.call("book_all", &__Arguments { seats, name }).await
    }

    /// Pays for a seat. The holder gets a ticket.
    pub async fn pay(&self, seat: String, code: String) -> Result<(), replicator_client::CallError<Refusal>> {
        #[derive(serde::Serialize)]
        struct __Arguments { seat: String, code: String }
        self.0.call("pay", &__Arguments { seat, code }).await
    }

    /// All booked seats, with the names of their holders.
    pub async fn seats(&self) -> Result<std::collections::BTreeMap<String, String>, replicator_client::CallError<serde_json::Value>> {
        self.0.query("seats", &serde_json::Map::new()).await
    }

    /// The booked places of each row, with the names of their holders.
    pub async fn rows(&self) -> Result<std::collections::BTreeMap<u64, Vec<(i64, String)>>, replicator_client::CallError<serde_json::Value>> {
        self.0.query("rows", &serde_json::Map::new()).await
    }

    /// How many tickets were sent.
    pub async fn tickets_sent(&self) -> Result<i64, replicator_client::CallError<serde_json::Value>> {
        self.0.query("tickets_sent", &serde_json::Map::new()).await
    }

    /// How many seats can be booked.
    pub async fn free(&self) -> Result<u64, replicator_client::CallError<serde_json::Value>> {
        self.0.query("free", &serde_json::Map::new()).await
    }

    /// The hall has no private events.
    pub async fn may_follow(&self, _topic: String) -> Result<bool, replicator_client::CallError<serde_json::Value>> {
        #[derive(serde::Serialize)]
        struct __Arguments { _topic: String }
        self.0.query("may_follow", &__Arguments { _topic }).await
    }

    /// The result of `seats` now, and again after each change.
    pub fn watch_seats(&self) -> replicator_client::LiveResults<std::collections::BTreeMap<String, String>, serde_json::Value> {
        self.0.watch("seats", &serde_json::Map::new())
    }

    /// The result of `rows` now, and again after each change.
    pub fn watch_rows(&self) -> replicator_client::LiveResults<std::collections::BTreeMap<u64, Vec<(i64, String)>>, serde_json::Value> {
        self.0.watch("rows", &serde_json::Map::new())
    }

    /// The result of `tickets_sent` now, and again after each change.
    pub fn watch_tickets_sent(&self) -> replicator_client::LiveResults<i64, serde_json::Value> {
        self.0.watch("tickets_sent", &serde_json::Map::new())
    }

    /// The result of `free` now, and again after each change.
    pub fn watch_free(&self) -> replicator_client::LiveResults<u64, serde_json::Value> {
        self.0.watch("free", &serde_json::Map::new())
    }

    /// The result of `may_follow` now, and again after each change.
    pub fn watch_may_follow(&self, _topic: String) -> replicator_client::LiveResults<bool, serde_json::Value> {
        #[derive(serde::Serialize)]
        struct __Arguments { _topic: String }
        self.0.watch("may_follow", &__Arguments { _topic })
    }
}
