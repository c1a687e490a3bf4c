//! Customers and their orders. `shop-tables` shares this file, `invented.rs` and `providers.rs`.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Customer {
    pub(crate) name: String,
    pub(crate) email: String,
    pub(crate) country: String,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Order {
    pub(crate) id: u64,
    pub(crate) customer: u32,
    /// When the order was placed, in milliseconds since 1970.
    pub(crate) at_ms: i64,
    pub(crate) status: Status,
    pub(crate) address: String,
    pub(crate) lines: Vec<Line>,
    pub(crate) total_cents: u64,
    /// The payment provider's reference. None until the order is paid.
    pub(crate) payment: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Line {
    pub(crate) sku: String,
    pub(crate) count: u32,
    /// Price of one item.
    pub(crate) cents: u32,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "snake_case")]
pub enum Status {
    Placed,
    Paid,
    Shipped,
}

impl Order {
    pub(crate) fn new(id: u64, customer: u32, at_ms: i64, address: String, lines: Vec<Line>) -> Self {
        let prices = lines.iter().map(|line| u64::from(line.count) * u64::from(line.cents));
        let total_cents = prices.fold(0, u64::saturating_add);
        Self { id, customer, at_ms, status: Status::Placed, address, lines, total_cents, payment: None }
    }
}
