//! The text of `bench --request`, in which `{random:N}` stands for a random number below N.

use std::fmt::Write as _;

use crate::random::SeededRandom;

#[derive(Debug, PartialEq, Eq)]
pub struct Template {
    /// For each `{random:N}` placeholder, the literal text before it and its bound `N`.
    parts: Vec<(String, u64)>,
    end: String,
}

impl Template {
    /// Parses a template, and leaks it to obtain a `'static` reference.
    pub fn parse(mut text: &str) -> Result<&'static Self, String> {
        let mut parts = Vec::new();
        while let Some((before, rest)) = text.split_once("{random:") {
            let parsed = rest.split_once('}').and_then(|(bound, rest)| Some((bound.parse().ok()?, rest)));
            let Some((bound @ 1.., rest)) = parsed else {
                return Err("write {random:N} with a number from 1 on, such as {random:1000}".to_owned());
            };
            parts.push((before.to_owned(), bound));
            text = rest;
        }
        Ok(Box::leak(Box::new(Self { parts, end: text.to_owned() })))
    }

    pub fn fill(&self, random: &mut SeededRandom) -> String {
        let mut request = String::new();
        for (text, bound) in &self.parts {
            write!(request, "{text}{}", random.next_u64() % bound).expect("a String takes everything");
        }
        request + &self.end
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    #[test]
    fn each_placeholder_gets_numbers_below_its_bound() {
        let (template, mut random) = (Template::parse("[{random:2},{random:1}]").unwrap(), SeededRandom::new(1, 0));
        let requests: BTreeSet<String> = (0..50).map(|_| template.fill(&mut random)).collect();
        assert_eq!(Vec::from_iter(requests), ["[0,0]", "[1,0]"]);
        assert!(Template::parse("{random:0}").is_err() && Template::parse("{random:x").is_err());
    }
}
