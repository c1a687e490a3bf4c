//! A service for the target `wasm32-wasip1`, which uses `SystemTime`, `HashMap` and `println!`.
#![forbid(unsafe_code)]
#![expect(clippy::disallowed_types, reason = "these types are what the module tests")]

use std::{
    collections::{BTreeMap, HashMap},
    time::{SystemTime, UNIX_EPOCH},
};

use serde::{Deserialize, Serialize};
use service::service;

#[derive(Debug, Default, Serialize, Deserialize)]
pub struct Visits {
    /// The pages that were visited, oldest first.
    pages: Vec<String>,
}

#[service(app = "visits", schema = 1)]
impl Visits {
    /// Records a visit, and returns its time in seconds since 1970.
    fn visit(&mut self, page: String) -> u64 {
        println!("somebody visits {page}");
        self.pages.push(page);
        SystemTime::now().duration_since(UNIX_EPOCH).expect("the log's time is after 1970").as_secs()
    }

    /// How often each page was visited.
    fn counts(&self) -> BTreeMap<String, u64> {
        let mut counts = HashMap::<&str, u64>::new();
        for page in &self.pages {
            *counts.entry(page).or_default() += 1;
        }
        // The order of a HashMap changes in a swap, so it must not reach the answer.
        counts.into_iter().map(|(page, count)| (page.to_owned(), count)).collect()
    }

    /// Reads a file, which always fails.
    fn read(&self, path: String) -> Result<String, String> {
        std::fs::read_to_string(path).map_err(|error| error.to_string())
    }

    /// The page of a visit. Panics if there were fewer visits.
    fn page(&self, visit: u32) -> String {
        self.pages[visit as usize].clone()
    }
}
