//! The application on Node.js: one process, with PostgreSQL's primary and two standbys behind it.

use std::{
    fs,
    os::unix::fs::symlink,
    path::{Path, PathBuf},
    process::Command,
};

use anyhow::Result;
use replicator_cluster::{free_ports, wait_until};

use super::{API, SCHEMA};
use crate::bench::{
    against::{
        postgres::servers::Servers,
        processes::{Processes, find_program, find_version, with_children},
    },
    http::HttpConnection,
};

const SERVER: &str = include_str!("../../../routes/server.ts");
/// The npm packages that [`SERVER`] imports.
pub(super) const PACKAGES: [&str; 2] = ["@hono/node-server", "pg"];

/// Stops Node.js and PostgreSQL on drop.
pub(super) struct NodeJs {
    process: Processes,
    postgres: Servers,
    pub(super) address: String,
}

impl NodeJs {
    /// Returns the path of `node`. Fails with advice if Node.js or PostgreSQL is missing or too old.
    pub(super) fn check_installed() -> Result<PathBuf> {
        find_program("postgres")?;
        find_version("node", [26, 0])
    }

    /// Starts the servers in new folders within `dir`. `node_modules` must be an absolute path.
    pub(super) async fn start(dir: &Path, node_modules: &Path) -> Result<Self> {
        let postgres = Servers::start(&dir.join("postgres")).await?;
        let mut admin = postgres.connect().await?;
        // In SQLite, an integer primary key numbers new rows by itself.
        admin.query(&SCHEMA.replace("id integer primary key", "id serial primary key")).await?;
        admin.query("vacuum analyze orders").await?;

        let folder = dir.join("node");
        fs::create_dir(&folder)?;
        for (file, text) in [("api.ts", API), ("server.ts", SERVER), ("package.json", r#"{"type":"module"}"#)] {
            fs::write(folder.join(file), text)?;
        }
        symlink(node_modules, folder.join("node_modules"))?;
        let (port, mut command) = (free_ports(1)?[0], Command::new(Self::check_installed()?));
        command.args(["server.ts", &port.to_string()]).current_dir(&folder);
        command.env_clear().env("NODE_ENV", "production").envs(postgres.client_variables());
        let (mut process, address) = (Processes::default(), format!("127.0.0.1:{port}"));
        process.start(&mut command, &folder.join("log"))?;
        wait_until("Node.js accepts connections", async || HttpConnection::open(&address).await).await?;
        Ok(Self { process, postgres, address })
    }

    /// Returns the ids of all processes, including those that PostgreSQL has started for the pool's connections so far.
    pub(super) fn pids(&self) -> Vec<u32> {
        [self.process.pids(), with_children(&self.postgres.pids())].concat()
    }
}
