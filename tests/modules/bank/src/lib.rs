//! Accounts in a table, for benchmarks and tests of SQL.
#![forbid(unsafe_code)]

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use service::{service, sql};

const FIRST_ACCOUNTS: u32 = 100_000;
const FIRST_BALANCE: i64 = 1_000_000_000;

#[derive(Debug, Serialize, Deserialize)]
pub struct Bank {}

#[derive(Debug, Serialize, Deserialize, JsonSchema)]
pub struct Account {
    id: i64,
    balance: i64,
}

#[service(app = "bank", schema = 1, tables = "migrations")]
impl Bank {
    #[init]
    fn open() -> sql::Result<Self> {
        let mut bank = Self {};
        bank.fill(FIRST_ACCOUNTS)?;
        Ok(bank)
    }

    /// Opens up to a million further accounts, and returns how many. They are numbered from 0.
    fn fill(&mut self, accounts: u32) -> sql::Result<u64> {
        let first: i64 = sql!("select coalesce(max(id) + 1, 0) from account").fetch_one()?;
        sql!(
            "with recursive n (i) as (select 0 union all select i + 1 from n limit 1000)
             insert into account select ?1 + 1000 * high.i + low.i, ?3 from n as high cross join n as low limit ?2",
            first,
            accounts,
            FIRST_BALANCE
        )
        .execute()
    }

    /// Moves money from one account to another.
    fn transfer(&mut self, from: i64, to: i64, amount: u32) -> Result<(), String> {
        for (account, change) in [(from, -i64::from(amount)), (to, i64::from(amount))] {
            match sql!("update account set balance = balance + ? where id = ?", change, account).execute() {
                Ok(1) => {}
                Ok(_) => return Err(format!("there is no account {account}")),
                Err(error) if error.kind() == sql::ErrorKind::Check => return Err("not enough money".to_owned()),
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    /// Stores a text about an account.
    fn note(&mut self, account: i64, text: String) -> sql::Result<()> {
        sql!("insert into note (account, text) values (?, ?)", account, text).execute().map(drop)
    }

    /// The money in an account, if it exists.
    fn balance(&self, account: i64) -> sql::Result<Option<i64>> {
        sql!("select balance from account where id = ?", account).fetch_optional()
    }

    /// The 50 accounts from `first` on.
    fn page(&self, first: i64) -> sql::Result<Vec<Account>> {
        sql!("select id, balance from account where id >= ? order by id limit 50", first).fetch_all()
    }

    /// The money in all accounts.
    fn total(&self) -> sql::Result<i64> {
        sql!("select coalesce(sum(balance), 0) from account").fetch_one()
    }
}
