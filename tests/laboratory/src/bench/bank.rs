//! The calls that loads send to the bank of `tests/modules/bank`, and to the same bank in PostgreSQL.
//!
//! Both systems use this generator, so each client accesses the same sequence of accounts on either.

use std::sync::LazyLock;

use anyhow::ensure;
use replicator_bench::random::SeededRandom;

/// Number of accounts that a bank opens at its start. They are numbered from 0.
pub(super) const ACCOUNTS: usize = 100_000;
/// Initial balance of each account.
pub(super) const FIRST_BALANCE: u64 = 1_000_000_000;
/// Number of accounts that a page query returns.
const PAGE_ROWS: usize = 50;
/// Exponent of the Zipf distribution for hot accounts. Account 0 is chosen 38% of the time.
const ZIPF_EXPONENT: f64 = 1.5;

/// Cumulative Zipf weights by account, for inverse transform sampling.
static ZIPF_SUMS: LazyLock<Vec<f64>> = LazyLock::new(|| {
    let mut sum = 0.0;
    let add_weight = |rank: usize| {
        sum += (rank as f64).powf(-ZIPF_EXPONENT);
        sum
    };
    (1..=ACCOUNTS).map(add_weight).collect()
});

/// The distribution from which a load draws account numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accounts {
    /// All accounts are equally likely.
    Even,
    /// Zipf distribution: a few accounts get most of the calls.
    Hot,
    /// A query reads `PAGE_ROWS` consecutive accounts, from a uniformly random start.
    Pages,
}

/// A call of the bank. A transfer moves one unit of money.
pub(super) enum Call {
    Transfer { from: usize, to: usize },
    Balance { account: usize },
    Page { first: usize },
}

impl Accounts {
    pub(super) fn draw_call(self, random: &mut SeededRandom, is_query: bool) -> Call {
        let account = self.draw_account(random);
        match (is_query, self) {
            (true, Self::Pages) => Call::Page { first: account },
            (true, _) => Call::Balance { account },
            (false, _) => Call::Transfer { from: account, to: self.draw_account(random) },
        }
    }

    fn draw_account(self, random: &mut SeededRandom) -> usize {
        match self {
            Self::Even => random.below(ACCOUNTS),
            Self::Pages => random.below(ACCOUNTS - PAGE_ROWS + 1),
            Self::Hot => {
                let point = random.next_u64() as f64 / u64::MAX as f64 * ZIPF_SUMS[ACCOUNTS - 1];
                ZIPF_SUMS.partition_point(|sum| *sum < point)
            }
        }
    }
}

impl Call {
    /// Encodes the call as a JSON request for the bank module.
    pub(super) fn json(&self) -> String {
        match self {
            Self::Transfer { from, to } => format!(r#"{{"transfer":{{"from":{from},"to":{to},"amount":1}}}}"#),
            Self::Balance { account } => format!(r#"{{"balance":{{"account":{account}}}}}"#),
            Self::Page { first } => format!(r#"{{"page":{{"first":{first}}}}}"#),
        }
    }
}

/// Extracts `VALUE` from the response `{"ok":VALUE}`. Returns `None` for an error response.
pub(super) fn result(answer: &[u8]) -> Option<&[u8]> {
    answer.strip_prefix(br#"{"ok":"#)?.strip_suffix(b"}")
}

/// Returns true if the response is `{"ok":…}` and, for a query, neither `null` nor empty.
pub(super) fn is_success(answer: &[u8], is_query: bool) -> bool {
    result(answer).is_some_and(|value| !is_query || !matches!(value, b"null" | b"[]"))
}

/// Checks that money is conserved: `total`, the sum of all balances as decimal text, must equal the initial sum.
pub(super) fn check_total(total: &[u8]) -> anyhow::Result<()> {
    let (total, expected) = (String::from_utf8_lossy(total), ACCOUNTS as u64 * FIRST_BALANCE);
    ensure!(total == expected.to_string(), "the money in all accounts is {total} instead of {expected}");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_hot_accounts_follow_zipfs_law() {
        let count = |accounts: Accounts, account| {
            let mut random = SeededRandom::new(1, 0);
            (0..10_000).filter(|_| accounts.draw_account(&mut random) == account).count()
        };
        assert!((3_650..4_050).contains(&count(Accounts::Hot, 0)));
        assert!((390..570).contains(&count(Accounts::Hot, 3)));
        assert!(count(Accounts::Even, 0) < 5);
    }

    #[test]
    fn refusals_and_missing_accounts_are_failures() {
        assert!(is_success(br#"{"ok":null}"#, false) && is_success(br#"{"ok":7}"#, true));
        assert!(!is_success(br#"{"error":"not enough money"}"#, false));
        assert!(!is_success(br#"{"ok":null}"#, true));
    }

    #[test]
    fn lost_money_is_an_error() {
        assert!(check_total(b"100000000000000").is_ok());
        assert!(check_total(b"99999999999999").is_err());
    }
}
