//! The bank workload on PostgreSQL, with the durability of a 2-of-3 quorum: the primary and one of two standbys sync
//! each commit before it is acknowledged.
//!
//! A transfer is one prepared call of a stored function, so no row lock is held across a client round trip. Each client
//! has its own connection. Connections are reused across loads, which keeps their plans and caches warm.

mod connection;
pub(crate) mod servers;

use std::{
    cell::RefCell,
    path::Path,
    sync::{Arc, atomic::AtomicU64},
    time::Duration,
};

use anyhow::{Context as _, bail};
use futures::future::LocalBoxFuture;
use replicator_bench::{
    load::{self, DEADLINE, LoadClient, LoadMeasurement, WARM_UP},
    random::SeededRandom,
};
use replicator_client::Consistency;

use self::{
    connection::Connection,
    servers::{Servers, check_standbys},
};
use super::{OtherSystem, processes::with_children};
use crate::bench::{
    bank::{self, ACCOUNTS, Accounts, Call, FIRST_BALANCE},
    work::{Load, Work},
};

/// Maximum number of clients in a load. Each needs a server process, so real deployments use a pooler for many more.
pub(super) const CLIENTS_MAX: usize = 64;

/// The bank's schema. The fill factor allows HOT updates, which don't touch the index. A transfer locks the lower
/// account id first, to avoid deadlocks.
const SCHEMA: &str = "
create table account (id int primary key, balance bigint not null check (balance >= 0)) with (fillfactor = 70);
create function transfer(payer int, payee int, amount bigint) returns void language plpgsql as $$
declare
  change bigint := case when payer <= payee then -amount else amount end;
begin
  update account set balance = balance + change where id = least(payer, payee);
  if not found then raise 'there is no account %', least(payer, payee); end if;
  update account set balance = balance - change where id = greatest(payer, payee);
  if not found then raise 'there is no account %', greatest(payer, payee); end if;
end $$";

const STATEMENTS: &str = "
prepare transfer (int, int) as select transfer($1, $2, 1);
prepare balance (int) as select balance from account where id = $1;
prepare page (int) as select id, balance from account where id >= $1 order by id limit 50";

pub(super) struct Postgres {
    /// Pool of idle connections.
    connections: RefCell<Vec<Connection>>,
    servers: Servers,
}

impl Postgres {
    pub(super) async fn start(dir: &Path) -> anyhow::Result<Self> {
        let servers = Servers::start(dir).await?;
        let mut admin = servers.connect().await?;
        let fill = format!("insert into account select n - 1, {FIRST_BALANCE} from generate_series(1, {ACCOUNTS}) n");
        for sql in [SCHEMA, &fill, "vacuum analyze account"] {
            admin.query(sql).await?;
        }
        let mut connections = Vec::new();
        // Open one extra connection for the writer of `Load::has_lone_writer`.
        for _ in 0..=CLIENTS_MAX {
            let mut connection = servers.connect().await?;
            connection.query(STATEMENTS).await?;
            connections.push(connection);
        }
        Ok(Self { connections: connections.into(), servers })
    }
}

impl OtherSystem for Postgres {
    fn pids(&self) -> Vec<u32> {
        with_children(&self.servers.pids())
    }

    fn run<'a>(&'a self, load: &'a Load, done: Arc<AtomicU64>) -> LocalBoxFuture<'a, anyhow::Result<LoadMeasurement>> {
        Box::pin(async move {
            let Work::Bank(accounts) = load.work else { bail!("PostgreSQL has only the bank") };
            let unused = self.connections.borrow().len() - load.clients;
            let connections = self.connections.borrow_mut().split_off(unused);
            let client =
                |(number, connection)| BankClient { connection, accounts, random: SeededRandom::new(number, 0) };
            let running = load::run_clients(load, (0..).zip(connections).map(client).collect(), done);
            // Time out the whole load, not single calls, because a hot account's lock can block a call throughout the
            // load.
            let limit = WARM_UP + Duration::from_secs_f64(load.seconds) + DEADLINE;
            let (measured, clients) = tokio::time::timeout(limit, running).await.context("a call got no answer")??;
            self.connections.borrow_mut().extend(clients.into_iter().map(|client| client.connection));
            Ok(measured)
        })
    }

    fn check(&self, _: Work) -> LocalBoxFuture<'_, anyhow::Result<()>> {
        Box::pin(async move {
            let mut admin = self.servers.connect().await?;
            check_standbys(&mut admin).await?;
            bank::check_total(&admin.query("select sum(balance) from account").await?.unwrap_or_default())
        })
    }
}

struct BankClient {
    connection: Connection,
    accounts: Accounts,
    random: SeededRandom,
}

impl LoadClient for BankClient {
    async fn ask(&mut self, query: Option<Consistency>) -> Result<(), String> {
        let row = match self.accounts.draw_call(&mut self.random, query.is_some()) {
            Call::Transfer { from, to } => self.connection.call("transfer", &[from, to]).await,
            Call::Balance { account } => self.connection.call("balance", &[account]).await,
            Call::Page { first } => self.connection.call("page", &[first]).await,
        };
        row.and_then(|row| row.context("the answer has no row")).map(drop).map_err(|error| error.to_string())
    }
}
