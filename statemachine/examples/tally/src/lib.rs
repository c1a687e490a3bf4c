//! Named counters like those of `statemachine/examples/counter`, but as a service. `make bench` compares the two.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{Context, changed, depends_on, service};

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Tally {
    values: BTreeMap<String, i64>,
}

/// An event: a counter has a new value.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Changed<'a> {
    /// The counter's name.
    name: &'a str,
    /// The new value.
    value: i64,
}

#[service(app = "tally", schema = 1, events(Changed<'_>))]
impl Tally {
    /// Adds to a counter, and returns its new value.
    fn add(&mut self, cx: &mut Context, name: String, amount: i64) -> Result<i64, String> {
        let value = self.values.entry(name.clone()).or_default();
        *value = value.checked_add(amount).ok_or("it would overflow")?;
        changed(&name);
        cx.emit("counters", &Changed { name: &name, value: *value });
        Ok(*value)
    }

    /// A counter's value.
    fn get(&self, name: String) -> i64 {
        depends_on(&name);
        self.values.get(&name).copied().unwrap_or_default()
    }

    /// Everybody may subscribe to the counters, and each user also to the topic with the user's name.
    #[topics]
    fn may_follow(&self, cx: &Context, topic: String) -> bool {
        topic == "counters" || cx.user().is_some_and(|user| topic == user.as_str())
    }
}
