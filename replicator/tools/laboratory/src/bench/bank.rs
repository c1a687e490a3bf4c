//! The calls that loads send to the bank of `tests/modules/bank`, and to the same bank in PostgreSQL.
//!
//! Both systems get their calls from here, so each client draws the same accounts on either.

use std::sync::LazyLock;

use anyhow::ensure;

use crate::random::SeededRandom;

/// Number of accounts that a bank opens at its start. They are numbered from 0.
pub(super) const ACCOUNTS: usize = 100_000;
/// The money in each new account.
pub(super) const FIRST_BALANCE: u64 = 1_000_000_000;
/// Number of accounts on a page.
const PAGE_ROWS: usize = 50;
/// The exponent of Zipf's law for hot accounts. The first account is chosen 38 times in 100.
const ZIPF_EXPONENT: f64 = 1.5;

/// For each account, the sum of the weights by Zipf's law up to and including its own.
static ZIPF_SUMS: LazyLock<Vec<f64>> = LazyLock::new(|| {
    let mut sum = 0.0;
    let add_weight = |rank: usize| {
        sum += (rank as f64).powf(-ZIPF_EXPONENT);
        sum
    };
    (1..=ACCOUNTS).map(add_weight).collect()
});

/// How a load chooses accounts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Accounts {
    /// All accounts are equally likely.
    Even,
    /// A few accounts get most of the calls.
    Hot,
    /// All accounts at which a whole page begins are equally likely, and a query reads that page.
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
                let point = random.next() as f64 / u64::MAX as f64 * ZIPF_SUMS[ACCOUNTS - 1];
                ZIPF_SUMS.partition_point(|sum| *sum < point)
            }
        }
    }
}

impl Call {
    /// The call as a request to the module.
    pub(super) fn json(&self) -> String {
        match self {
            Self::Transfer { from, to } => format!(r#"{{"transfer":{{"from":{from},"to":{to},"amount":1}}}}"#),
            Self::Balance { account } => format!(r#"{{"balance":{{"account":{account}}}}}"#),
            Self::Page { first } => format!(r#"{{"page":{{"first":{first}}}}}"#),
        }
    }
}

/// The value in an answer of the module, or None if the call has failed.
pub(super) fn result(answer: &[u8]) -> Option<&[u8]> {
    answer.strip_prefix(br#"{"ok":"#)?.strip_suffix(b"}")
}

/// Whether the module has made a transfer, or has found the accounts of a query.
pub(super) fn is_success(answer: &[u8], is_query: bool) -> bool {
    result(answer).is_some_and(|value| !is_query || !matches!(value, b"null" | b"[]"))
}

/// Fails unless `total`, the sum of all balances in decimal digits, is the money with which the bank has started.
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
