//! Transfers between accounts. `replicator bench --against spacetimedb` compares this module with the same application
//! on SpacetimeDB, which is in the folder `spacetimedb`.
//!
//! There are 100,000 accounts, each with a million at first. A request has 16 bytes: the numbers of the two accounts as
//! u32, and the amount as u64, all little-endian. A transfer is answered with `ok`, and a refused one with `error: ` and
//! the reason. Each query is answered with the sum of all accounts as text.
#![forbid(unsafe_code)]

use std::collections::BTreeMap;

use statemachine::{Context, Output, StateMachine, export};

const ACCOUNTS: u32 = 100_000;
const FIRST_BALANCE: u64 = 1_000_000;

#[derive(Debug)]
pub struct Transfers {
    balances: BTreeMap<u32, u64>,
}

export!(Transfers);

impl Transfers {
    fn transfer(&mut self, request: &[u8]) -> Result<(), &'static str> {
        let request: &[u8; 16] = request.try_into().map_err(|_| "a request has 16 bytes")?;
        let [from, to] = [0, 4].map(|at| u32::from_le_bytes([0, 1, 2, 3].map(|byte| request[at + byte])));
        let amount = u64::from_le_bytes([8, 9, 10, 11, 12, 13, 14, 15].map(|byte| request[byte]));
        if !self.balances.contains_key(&to) {
            return Err("no such account");
        }
        let payer = self.balances.get_mut(&from).ok_or("no such account")?;
        *payer = payer.checked_sub(amount).ok_or("not enough money")?;
        *self.balances.entry(to).or_default() += amount;
        Ok(())
    }
}

impl StateMachine for Transfers {
    const APP: &'static str = "transfers";
    const VERSION: &'static str = env!("CARGO_PKG_VERSION");
    const SCHEMA: u32 = 1;

    fn init(_config: &[u8]) -> Result<Self, String> {
        Ok(Self { balances: (0..ACCOUNTS).map(|account| (account, FIRST_BALANCE)).collect() })
    }

    fn apply(&mut self, _context: &Context, request: &[u8], output: &mut Output) {
        match self.transfer(request) {
            Ok(()) => output.reply(b"ok"),
            Err(reason) => output.reply(format!("error: {reason}").as_bytes()),
        }
    }

    fn query(&self, _context: &Context, _request: &[u8], output: &mut Output) {
        output.reply(self.balances.values().sum::<u64>().to_string().as_bytes());
    }

    fn snapshot(&self) -> impl Iterator<Item = Vec<u8>> {
        self.balances.iter().map(|(account, balance)| [&account.to_le_bytes()[..], &balance.to_le_bytes()].concat())
    }

    fn restore(&mut self, _schema: u32, record: &[u8]) -> Result<(), String> {
        let (account, balance) = record.split_first_chunk().ok_or("a record is too short")?;
        let balance = balance.try_into().map_err(|_| "a record has the wrong length")?;
        self.balances.insert(u32::from_le_bytes(*account), u64::from_le_bytes(balance));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use statemachine::testing::Harness;

    use super::*;

    fn transfer(from: u32, to: u32, amount: u64) -> Vec<u8> {
        [&from.to_le_bytes()[..], &to.to_le_bytes(), &amount.to_le_bytes()].concat()
    }

    #[test]
    fn money_is_neither_created_nor_lost() {
        let mut harness = Harness::<Transfers>::new(b"").unwrap();
        let client = harness.connect().session;
        let cases = [
            (transfer(1, 2, 1_000_000), "ok"),
            (transfer(1, 2, 1), "error: not enough money"),
            (transfer(2, 2, 2_000_000), "ok"),
            (transfer(2, 100_000, 1), "error: no such account"),
            (b"1".to_vec(), "error: a request has 16 bytes"),
        ];
        for (request, answer) in cases {
            assert_eq!(harness.request(client, &request).reply(), answer.as_bytes());
        }
        assert_eq!(harness.query(client, b"").reply(), b"100000000000");
    }
}
