//! Wildcard patterns: `*` stands for any number of characters, `?` for one.
//!
//! Matching backtracks only to the last `*`, because it can absorb any text that an earlier `*` could. So a match takes
//! O(pattern length × name length) steps. The matcher counts its steps, which libraries don't, so that a listing can
//! bound its actual work instead of assuming the worst case for each name.

use crate::refusal::Refusal;

const PATTERN_BYTES_MAX: usize = 256;

#[derive(Debug, Clone, Copy)]
pub(crate) struct Pattern<'a>(&'a str);

impl<'a> Pattern<'a> {
    /// Checks a pattern. An empty one matches all names.
    pub(crate) fn new(text: &'a str) -> Result<Self, Refusal> {
        if text.len() > PATTERN_BYTES_MAX {
            return Err(Refusal::invalid("a pattern has at most 256 bytes"));
        }
        Ok(Self(if text.is_empty() { "*" } else { text }))
    }

    /// The literal text before the first wildcard. All matching names begin with it.
    pub(crate) fn prefix(&self) -> &'a str {
        self.0.split(['*', '?']).next().unwrap_or_default()
    }

    /// Whether the whole name matches. Adds the number of matching steps to `steps`.
    pub(crate) fn matches(&self, name: &str, steps: &mut usize) -> bool {
        let (mut pattern, mut rest) = (self.0.chars(), name.chars());
        // Backtracking point: the pattern after the last `*`, and the rest of the name at the current attempt.
        let mut star = None;
        loop {
            *steps += 1;
            let (mut pattern_after, mut rest_after) = (pattern.clone(), rest.clone());
            match (pattern_after.next(), rest_after.next()) {
                (None, None) => return true,
                (Some('*'), _) => {
                    if pattern_after.as_str().is_empty() {
                        return true;
                    }
                    star = Some((pattern_after.clone(), rest.clone()));
                    pattern = pattern_after;
                }
                (Some(wanted), Some(got)) if wanted == '?' || wanted == got => {
                    (pattern, rest) = (pattern_after, rest_after);
                }
                // The name is too short. Backtracking can't help, because it would leave even fewer characters.
                (Some(_), None) => return false,
                _ => {
                    let Some((pattern_after_star, tried)) = &mut star else { return false };
                    // Backtrack: let the last `*` consume one more character. It exists, because a comparison failed at
                    // or after it.
                    tried.next();
                    (pattern, rest) = (pattern_after_star.clone(), tried.clone());
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    fn matches(pattern: &str, name: &str) -> bool {
        Pattern::new(pattern).unwrap().matches(name, &mut 0)
    }

    /// Matches by the definition of wildcards, with full backtracking, as a reference for the test.
    fn matches_by_definition(pattern: &[char], name: &[char]) -> bool {
        match (pattern, name) {
            ([], []) => true,
            (['*', rest @ ..], _) => (0..=name.len()).any(|skip| matches_by_definition(rest, &name[skip..])),
            (['?', rest @ ..], [_, name @ ..]) => matches_by_definition(rest, name),
            ([wanted, rest @ ..], [got, name @ ..]) => wanted == got && matches_by_definition(rest, name),
            _ => false,
        }
    }

    #[test]
    fn wildcards_match() {
        for (pattern, name, expected) in [
            ("", "anything", true),
            ("*", "a", true),
            ("a", "a", true),
            ("a", "ab", false),
            ("?", "é", true),
            ("??", "é", false),
            ("a*", "a", true),
            ("*b*", "abc", true),
            ("a*c", "abcbc", true),
            ("a*c", "abcb", false),
            ("*ab?d", "ababxd", true),
            ("b?b", "bob", true),
            ("A", "a", false),
        ] {
            assert_eq!(matches(pattern, name), expected, "{pattern:?} on {name:?}");
        }
    }

    #[test]
    fn worst_pattern_costs_at_most_the_product_of_the_lengths() {
        let pattern = "*a".repeat(128);
        let name = "a".repeat(63) + "b";
        let mut steps = 0;
        assert!(!Pattern::new(&pattern).unwrap().matches(&name, &mut steps));
        assert!(steps <= (pattern.len() + 1) * (name.len() + 1), "{steps} steps");
    }

    #[test]
    fn long_pattern_is_refused() {
        assert!(Pattern::new(&"x".repeat(257)).is_err());
    }

    #[test]
    fn prefix_ends_at_the_first_wildcard() {
        for (pattern, prefix) in [("", ""), ("bob", "bob"), ("bo?*", "bo"), ("*b", ""), ("é*", "é")] {
            assert_eq!(Pattern::new(pattern).unwrap().prefix(), prefix);
        }
    }

    proptest! {
        #![proptest_config(ProptestConfig { cases: 20_000, failure_persistence: None, ..ProptestConfig::default() })]

        #[test]
        fn matches_agree_with_the_definition(pattern in "[abé*?]{0,9}", name in "[abé]{0,9}") {
            let chars = |text: &str| text.chars().collect::<Vec<_>>();
            let expected = pattern.is_empty() || matches_by_definition(&chars(&pattern), &chars(&name));
            prop_assert_eq!(matches(&pattern, &name), expected);
        }
    }
}
