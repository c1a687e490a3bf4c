//! `replicator replay`: applies a cluster's log again, offline, and reports the result.

mod answers;
mod case;
pub(super) mod changes;
pub(super) mod examples;
mod export;
mod fixture;
pub(super) mod source;
pub(super) mod state;

use std::path::{Path, PathBuf};

use anyhow::anyhow;
use bytes::Bytes;
use clap::Args;
use replicator_machine::Machine;
use replicator_offline::{History, OfflineError, Replay};
use replicator_types::{LogIndex, User};

use self::source::{Source, on_machine_thread};
use super::{
    ClusterArgs, Failure,
    call::input::{decode_json, decode_request},
    init,
    interface::Interface,
    module::{
        self,
        online::{Reach, Replica},
    },
    new_file::NewFile,
    output,
};

#[derive(Debug, Args)]
#[command(
    mut_arg("endpoints", |arg| arg.required(false).required_unless_present("path").help(
        "Without DIR|FILE: client addresses of one or more nodes of a running cluster, one of which sends its log"
    )),
    after_help = "A log doesn't contain the commit index. By default, entries are applied up to the last one that is known to be committed, from
images, from the reports of peers, or from the start of a chain's epoch. --to-end also applies the later ones, which may never
have been acknowledged.

Examples:
  replicator replay /var/lib/replicator/n1
  replicator replay /var/lib/replicator/n1 --until 5000 --query 'get hits' --query @request.bin
  replicator replay /var/lib/replicator/n1 --until 5000 --user account:ann --query my_rooms
  replicator replay /var/lib/replicator/n1 --until 5000 --user account:ann --query my_rooms --changes
  replicator replay /var/lib/replicator/n1 --until 5000 --user account:ann --query my_rooms --test tests/lost_room.rs
  replicator replay /var/lib/replicator/n1 --diff 4000 5000
  replicator replay /var/lib/replicator/n1 --against target/modules/new.wasm
  replicator replay /var/lib/replicator/n1 --export tests/run.fixture
  replicator replay tests/run.fixture --module target/modules/counter.wasm"
)]
pub struct ReplayArgs {
    /// A stopped node's data directory, a saved snapshot, or a fixture written by --export, which is also compared with
    /// its recorded outcomes. Default: the log of a running cluster, as far back as a node has it
    #[arg(value_name = "DIR|FILE")]
    path: Option<PathBuf>,
    /// Stop after the entry with this index
    #[arg(long, value_name = "N", conflicts_with = "diff")]
    until: Option<u64>,
    /// Include the entries at the end of the log that aren't known to be committed
    #[arg(long)]
    to_end: bool,
    /// Send this query to the module at the end; @FILE reads it from a file. For a service, a method with its arguments
    /// is enough: 'seats --row 7'. May be given several times
    #[arg(long, value_name = "TEXT|@FILE")]
    query: Vec<String>,
    /// The user who sends the queries, such as account:ann or certificate:shop#ann
    #[arg(long, value_name = "USER", requires = "query", value_parser = parse_user)]
    user: Option<User>,
    /// Queries are hexadecimal digits, also in files
    #[arg(long, requires = "query")]
    hex: bool,
    /// Also print the module's state, as JSON
    #[arg(long, conflicts_with_all = ["diff", "against", "changes", "test"])]
    state: bool,
    /// Print each change of the queries' answers, with the request that caused it
    #[arg(long, requires = "query", conflicts_with_all = ["export", "test"])]
    changes: bool,
    /// Write a test of your service, such as tests/lost_room.rs or lost_room.test.ts, that repeats the requests before a
    /// wrong answer: that of the query, or of the request at --until. It runs without a cluster
    #[arg(long, value_name = "FILE.rs|FILE.test.ts", conflicts_with = "export")]
    test: Option<PathBuf>,
    /// With --test: the right answer, as JSON. Without it, the test demands another answer
    #[arg(long, value_name = "JSON", requires = "test")]
    expect: Option<String>,
    /// With --changes or --test: begin with the state after this entry. Default for --test: 10,000 entries earlier
    #[arg(long, value_name = "N")]
    from: Option<u64>,
    /// Show what changed between two log indexes: entries, outcomes, sessions, pages of memory
    #[arg(long, num_args = 2, value_names = ["A", "B"], conflicts_with_all = ["query", "against", "export", "test", "from"])]
    diff: Option<Vec<u64>>,
    /// Run this module beside the recorded one, and show the requests with different results; see `replicator module
    /// diff`
    #[arg(long, value_name = "FILE.wasm", conflicts_with_all = ["query", "export", "test", "from"])]
    against: Option<PathBuf>,
    /// Write the run to this file, to be kept with the module's tests; - is standard output
    #[arg(long, value_name = "FILE")]
    export: Option<PathBuf>,
    /// Replace existing files of --export or --test
    #[arg(long)]
    force: bool,
    /// With a fixture: run this module instead of the recorded one
    #[arg(long, value_name = "FILE.wasm")]
    module: Option<PathBuf>,
    #[command(flatten)]
    cluster: ClusterArgs,
}

impl ReplayArgs {
    /// Returns how far back the log must be downloaded from a running cluster.
    fn reach(&self) -> Reach {
        match (&self.diff, self.until) {
            (Some(between), _) => Reach::Index(LogIndex(between[0])),
            _ if !self.state || self.export.is_some() => Reach::Farthest,
            (None, Some(until)) => Reach::Index(LogIndex(until)),
            (None, None) => Reach::NewestImage,
        }
    }
}

pub(super) async fn run(args: &ReplayArgs) -> Result<(), Failure> {
    let source = match &args.path {
        Some(path) => Source::open(path, args.cluster.output.output)?,
        None => Source::Log(Box::new(Replica::choose(&args.cluster, None).await?.download(args.reach()).await?)),
    };
    let is_fixture = matches!(source, Source::Fixture(_));
    let whole = args.until.is_none()
        && args.diff.is_none()
        && args.against.is_none()
        && args.query.is_empty()
        && args.test.is_none()
        && !args.state;
    let wrong = match &args.module {
        Some(_) if !is_fixture => "--module runs a fixture by another module; for a data directory, use --against",
        Some(_) if !whole => {
            "--module runs all of a fixture by another module; leave --until, --query, --diff and --against out"
        }
        _ if is_fixture && args.export.is_some() => {
            "this is a fixture already; --export writes one of a stopped node's data directory"
        }
        _ => "",
    };
    if !wrong.is_empty() {
        return Err(Failure::Usage(wrong.into()));
    }
    let history = source.history();
    match (&args.diff, &args.against, &source) {
        (Some(between), ..) => changes::run(args, history, (LogIndex(between[0]), LogIndex(between[1]))),
        (None, Some(other), _) => {
            let until = last_entry_to_apply(history, args.until.map(LogIndex), args.to_end)?;
            module::diff::compare(history, other, LogIndex(0)..=until, args.cluster.output.output)
        }
        (None, None, _) if args.changes || args.test.is_some() => {
            let until = last_entry_to_apply(history, args.until.map(LogIndex), args.to_end)?;
            match &args.test {
                Some(file) => case::run(args, history, until, file),
                None => answers::run(args, history, until),
            }
        }
        (None, None, Source::Fixture(fixture)) if whole => fixture::verify(args, fixture),
        _ => replay(args, history),
    }
}

/// Returns the index of the last entry to replay: `until`, or else the last index known to be committed. Uncommitted
/// entries require `to_end`.
pub(super) fn last_entry_to_apply(
    history: &dyn History,
    until: Option<LogIndex>,
    to_end: bool,
) -> Result<LogIndex, Failure> {
    let last = history.last().ok_or(OfflineError::Empty)?.index;
    let committed = history.committed();
    match (until, committed) {
        (Some(wanted), _) if wanted > last => Err(OfflineError::Beyond { wanted, last }.into()),
        _ if to_end => Ok(until.unwrap_or(last)),
        (Some(until), Some(committed)) if until <= committed => Ok(until),
        (None, Some(committed)) => Ok(committed),
        (Some(until), known) => Err(Failure::Usage(format!(
            "entry {until} isn't known to be committed: {}. Add --to-end to apply entries that may never have been acknowledged",
            known.map_or_else(|| "nothing is".to_owned(), |known| format!("{known} is the last one that is"))
        ))),
        (None, None) => Err(anyhow!(
            "no entry of this log is known to be committed; give --to-end to apply entries that may never have been acknowledged"
        )
        .into()),
    }
}

fn replay(args: &ReplayArgs, history: &dyn History) -> Result<(), Failure> {
    let until = last_entry_to_apply(history, args.until.map(LogIndex), args.to_end)?;
    let new = args.export.as_deref().map(|file| NewFile::begin(file, Some(args.force))).transpose()?;
    on_machine_thread(|| {
        let mut replay = Replay::begin(history, until, history.modules())?;
        replay.notes().iter().for_each(|note| output::print_remark(args.cluster.output.output, note));
        let timed = match &new {
            None => state::run(&mut replay, until, "replaying", |_, _, _| Ok(()))?,
            Some(new) => export::run(&mut replay, until, &new.scratch)?,
        };
        let requests = parse_queries(args, replay.machine(), history)?;
        let answers = requests.iter().map(|request| replay.machine().query_as(args.user.as_ref(), None, request));
        let answers = answers.collect::<Result<Vec<_>, _>>().map_err(OfflineError::Query)?;
        if !new.map_or(Ok(true), NewFile::finish)? {
            return Ok(());
        }
        state::print(args, replay, timed, &answers)
    })
}

/// Parses a user name of the form `SOURCE:NAME`, such as `account:ann`.
pub(super) fn parse_user(name: &str) -> Result<User, String> {
    if !name.contains(':') {
        return Err(format!(
            "a user has a source: account:{name}, or as `replicator log requests` shows it, or GET /v1/user"
        ));
    }
    User::try_from(name.to_owned()).map_err(|error| error.to_string())
}

/// Encodes each `--query` as a request for the module that is active in `machine`.
fn parse_queries(args: &ReplayArgs, machine: &Machine, history: &dyn History) -> Result<Vec<Bytes>, Failure> {
    let module = machine.active_module().filter(|_| !args.query.is_empty());
    let module = module.and_then(|module| history.modules().module(&module));
    let interface = module.map(|module| Interface::of(&module)).transpose()?.flatten();
    args.query.iter().map(|text| parse_query(text, args.hex, interface.as_ref())).collect()
}

fn parse_query(text: &str, hex: bool, interface: Option<&Interface>) -> Result<Bytes, Failure> {
    if let Some(path) = text.strip_prefix('@') {
        let request = decode_request(init::read(Path::new(path))?, hex, Some(path))?;
        return if interface.is_some() && !hex { decode_json(&request, Some(path)) } else { Ok(request) };
    }
    match interface {
        Some(interface) if !hex && !text.trim_start().starts_with(['{', '"']) => {
            let mut words = text.split_whitespace().map(str::to_owned);
            let (method, arguments) = (words.next().unwrap_or_default(), words.collect::<Vec<_>>());
            let request = interface.request(&method, &arguments);
            Ok(request.map_err(|error| Failure::Usage(format!("--query {text}: {error:#}")))?.into())
        }
        _ => decode_request(text.as_bytes().to_vec(), hex, None),
    }
}
