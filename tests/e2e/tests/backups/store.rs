//! A store for a test, in a folder or in a real S3 server on loopback, and the commands that use it.

use std::{
    fs::{self, File},
    path::{Path, PathBuf},
    process::Stdio,
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::{
    Cluster, CommandOutput, DEFAULT_TIMEOUT, Scenario, command_with, find_program, free_ports, python, replicator, run,
    run_command, source, wait_until,
};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncWriteExt as _, BufReader},
    process::{Child, Command},
    time::timeout,
};

const USER: &str = "testkey";
const PASSWORD: &str = "testsecret";

#[derive(Clone, Copy, PartialEq)]
pub(crate) enum Kind {
    Folder,
    Minio,
    /// A bucket with Object Lock in moto.
    Moto,
}

pub(crate) struct TestStore {
    pub(crate) location: String,
    dir: PathBuf,
    /// The S3 server's address, which nobody uses for a folder.
    pub(crate) address: String,
    minio: Option<Child>,
    moto: Option<Child>,
}

impl TestStore {
    pub(crate) async fn new(s: &Scenario, kind: Kind) -> Result<Self> {
        let (dir, address) = (tempfile::tempdir_in(s.dir())?.keep(), format!("127.0.0.1:{}", free_ports(1)?[0]));
        let mut store =
            Self { location: dir.join("the store").display().to_string(), dir, address, minio: None, moto: None };
        if kind == Kind::Minio {
            store.location = "s3://backups/the shop/".to_owned();
            store.start_minio()?;
            let request = format!(
                "-fsS --noproxy * -X PUT --aws-sigv4 aws:amz:us-east-1:s3 -u {USER}:{PASSWORD} http://{}/backups",
                store.address
            );
            wait_until("MinIO creates a bucket", async || {
                run(Path::new("curl"), request.split(' '), &[]).await?.exits(0)
            })
            .await?;
        }
        if kind == Kind::Moto {
            store.location = "s3://backups/the shop/".to_owned();
            store.start_moto().await?;
        }
        Ok(store)
    }

    async fn start_moto(&mut self) -> Result<()> {
        let mut moto = Command::new(python()?);
        moto.arg(source().join("tests/e2e/tests/backups/moto_server.py")).arg(&self.address).env_clear();
        moto.stdin(Stdio::piped()).stdout(Stdio::piped()).stderr(self.log("moto")?);
        self.moto = Some(moto.kill_on_drop(true).spawn()?);
        self.wait_for_moto().await
    }

    /// Runs one of the commands that `moto_server.py` lists.
    pub(crate) async fn tell_moto(&mut self, command: &str) -> Result<()> {
        let input = self.moto.as_mut().and_then(|moto| moto.stdin.as_mut()).context("this store isn't in moto")?;
        input.write_all(format!("{command}\n").as_bytes()).await?;
        self.wait_for_moto().await
    }

    async fn wait_for_moto(&mut self) -> Result<()> {
        let output = self.moto.as_mut().and_then(|moto| moto.stdout.as_mut()).context("this store isn't in moto")?;
        let line = timeout(4 * DEFAULT_TIMEOUT, BufReader::new(output).lines().next_line()).await??;
        let log = fs::read_to_string(self.dir.join("moto.log"))?;
        ensure!(line.is_some(), "moto, which tests/install.sh installs, has ended: {log}");
        Ok(())
    }

    fn start_minio(&mut self) -> Result<()> {
        let mut minio = Command::new(find_program("minio")?);
        minio
            .args(["server", "--quiet", "--address", &self.address])
            .arg(self.dir.join("minio"))
            .env("HOME", &self.dir);
        minio.envs(["MINIO_UPDATE", "MINIO_CALLHOME_ENABLE", "MINIO_BROWSER"].map(|name| (name, "off")));
        minio.env("MINIO_ROOT_USER", USER).env("MINIO_ROOT_PASSWORD", PASSWORD);
        self.minio = Some(minio.stdout(self.log("minio")?).stderr(self.log("minio")?).kill_on_drop(true).spawn()?);
        Ok(())
    }

    fn log(&self, name: &str) -> Result<File> {
        Ok(File::options().create(true).append(true).open(self.dir.join(format!("{name}.log")))?)
    }

    /// Makes all requests fail.
    pub(crate) async fn leave(&mut self) -> Result<()> {
        match &mut self.minio {
            Some(minio) => minio.kill().await?,
            None => {
                fs::write(self.dir.join("away"), "")?;
                self.exchange_folder_and_file()?;
            }
        }
        Ok(())
    }

    pub(crate) fn come_back(&mut self) -> Result<()> {
        if self.minio.is_some() { self.start_minio() } else { self.exchange_folder_and_file() }
    }

    fn exchange_folder_and_file(&self) -> Result<()> {
        use rustix::fs::{CWD, RenameFlags, renameat_with};
        Ok(renameat_with(CWD, &self.location, CWD, self.dir.join("away"), RenameFlags::EXCHANGE)?)
    }

    /// Returns a command of `replicator` that knows no S3 but that of this test.
    pub(crate) fn command(&self, args: &[&str]) -> Command {
        let mut command = Command::from(command_with(&replicator(), args, &[]));
        for (name, _) in std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("AWS_")) {
            command.env_remove(name);
        }
        command.envs(["AWS_CONFIG_FILE", "AWS_SHARED_CREDENTIALS_FILE"].map(|name| (name, "/dev/null")));
        command.env("AWS_ACCESS_KEY_ID", USER).env("AWS_SECRET_ACCESS_KEY", PASSWORD);
        command.env("AWS_ENDPOINT_URL", format!("http://{}", self.address)).kill_on_drop(true);
        command
    }

    /// Runs `replicator backup VERB STORE -o json` with further flags.
    pub(crate) async fn run(&self, verb: &str, flags: &[&str]) -> Result<CommandOutput> {
        run_command(
            self.command(&[&["backup", verb, &self.location, "-o", "json"], flags].concat()),
            4 * DEFAULT_TIMEOUT,
        )
        .await
    }

    /// Starts `backup follow`, which is told only of the first node.
    pub(crate) fn follow(&self, cluster: &Cluster, flags: &[&str]) -> Result<Child> {
        let mut command = self.command(&["backup", "follow", &self.location, "--endpoints", &cluster.endpoints()[0]]);
        Ok(command.args(flags).stderr(self.log("follow")?).spawn()?)
    }

    /// Returns all that `follow` has printed.
    pub(crate) fn notes(&self) -> Result<String> {
        Ok(fs::read_to_string(self.dir.join("follow.log"))?)
    }

    /// Waits until `follow` has printed `words`.
    pub(crate) async fn wait_for_note(&self, words: &str) -> Result<()> {
        wait_until(words, async || {
            let notes = self.notes()?;
            ensure!(notes.contains(words), "{notes}");
            Ok(())
        })
        .await
    }

    /// Restores the first node of `cluster`, and starts it. Returns what the command has printed.
    pub(crate) async fn restore(&self, cluster: &mut Cluster, flags: &[&str]) -> Result<CommandOutput> {
        let config = cluster[0].config.to_str().context("no text")?;
        let restored = self.run("restore", &[&["--config", config], flags].concat()).await?.exits(0)?;
        cluster[0].start(&[])?;
        cluster.wait_primary_among(&[0]).await?;
        Ok(restored)
    }
}
