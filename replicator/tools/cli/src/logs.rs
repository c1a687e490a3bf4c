//! `replicator logs`: prints the module's log lines and faults from all nodes.

mod reader;

use std::time::Duration;

use anstyle::AnsiColor;
use clap::{Args, ValueEnum};
use replicator_offline::is_named;
use replicator_proto::replicator::v1::{LineLevel, ModuleLine};
use serde_json::{Value, json};

pub use self::reader::{LineReader, NewLines, NodeLine};
use crate::{
    ClusterArgs, Failure,
    output::{self, Format, escape},
    snapshot::until::parse_time,
};

/// Pause between two reads of `--follow`.
const POLL_INTERVAL: Duration = Duration::from_millis(200);
/// The text shows this much of a `login:` user, whose name has 64 hexadecimal digits.
const LOGIN_BYTES_SHOWN: usize = "login:".len() + 8;

#[derive(Debug, Args)]
#[command(
    after_help = "Each line has the time, the level, the log index, the method, the user and the text. With -o json, each line is a JSON
object. Each node keeps its last 10,000 lines and 1,000 faults in memory. Notes on standard error name the nodes whose
lines are missing.

Examples:
  replicator logs --follow
  replicator logs --level warning --method book --user ann
  replicator logs --fault 3f9a61c07be2d845    # the id that a caller has got in place of the fault's text"
)]
pub struct LogsArgs {
    /// Go on printing new lines, until Ctrl-C
    #[arg(short, long)]
    follow: bool,
    /// Maximum number of earlier lines. The latest ones are printed
    #[arg(long, value_name = "N", default_value_t = 1_000)]
    limit: usize,
    #[command(flatten)]
    filter: Filter,
    #[command(flatten)]
    cluster: ClusterArgs,
}

#[derive(Debug, Args)]
struct Filter {
    /// Only lines of this level, and more serious ones
    #[arg(long, value_enum, value_name = "LEVEL")]
    level: Option<Level>,
    /// Only lines of this method, timer or workflow. The handler of routes has the method $routes
    #[arg(long, value_name = "NAME")]
    method: Option<String>,
    /// Only lines of this user's calls. ann stands for certificate:shop#ann too
    #[arg(long, value_name = "USER")]
    user: Option<String>,
    /// Only lines from this time on, such as '2026-12-22 14:05' in UTC
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    since: Option<i64>,
    /// Only lines up to this time
    #[arg(long, value_name = "TIME", value_parser = parse_time, conflicts_with = "follow")]
    until: Option<i64>,
    /// Only lines of the entry with this log index, and of the queries that have read the state at this index
    #[arg(long, value_name = "INDEX")]
    index: Option<u64>,
    /// Only the fault with this id, and the lines that its call has logged before
    #[arg(long, value_name = "ID")]
    fault: Option<String>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, ValueEnum)]
enum Level {
    Debug,
    Info,
    #[value(alias = "warn")]
    Warning,
    Error,
    Fault,
}

impl Level {
    fn of(line: &ModuleLine) -> Self {
        match line.level() {
            LineLevel::Debug => Self::Debug,
            LineLevel::Info | LineLevel::Unspecified => Self::Info,
            LineLevel::Warning => Self::Warning,
            LineLevel::Error => Self::Error,
            LineLevel::Fault => Self::Fault,
        }
    }

    fn word(self) -> String {
        format!("{self:?}").to_lowercase()
    }
}

pub(super) async fn run(args: LogsArgs) -> Result<(), Failure> {
    let LogsArgs { follow, limit, filter, cluster } = args;
    let format = cluster.format();
    let (mut reader, mut earlier) = LineReader::start(cluster.client()?).await?;
    earlier.notes.extend(filter.note_on_user(earlier.lines.iter().map(|line| line.line.user.as_str())));
    earlier.lines.retain(|line| filter.selects(&line.line));
    let excess = earlier.lines.drain(..earlier.lines.len().saturating_sub(limit)).count();
    if excess > 0 {
        earlier.notes.push(format!("--limit leaves out {}", output::count(excess, "earlier line")));
    }
    if let Some(id) = filter.fault.as_ref().filter(|_| !follow && earlier.lines.is_empty()) {
        earlier.notes.push(format!("no line of the fault {id} was found; a restart or an erasure may have removed it"));
    }
    print(format, &earlier)?;
    if !follow {
        return Ok(());
    }
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let mut new = reader.read().await;
        new.lines.retain(|line| filter.selects(&line.line));
        print(format, &new)?;
    }
}

fn print(format: Format, new: &NewLines) -> Result<(), Failure> {
    for line in &new.lines {
        match format {
            Format::Json => output::print_json_line(&line_json(line))?,
            Format::Table => {
                output::print_text(format_args!("{}  {}", output::utc(line.line.time_us), line_text(&line.line)))?
            }
        }
    }
    new.notes.iter().for_each(|note| output::print_remark(format, note));
    Ok(())
}

impl Filter {
    /// Returns a note if `--user` is none of the lines' `users`, and may be the name of a numbered account.
    fn note_on_user<'a>(&self, mut users: impl Iterator<Item = &'a str> + Clone) -> Option<String> {
        let wanted = self.user.as_deref().filter(|wanted| !wanted.starts_with("account:#"))?;
        let example = users.clone().find(|user| user.starts_with("account:#"))?;
        let note = format!(
            "no line has the user {wanted}. An account's user is a number, as in --user '{example}'; to look it up, \
             run: replicator sql 'select user, name from rsm_accounts'"
        );
        (!users.any(|user| is_named(user, wanted) || short_user(user) == wanted)).then_some(note)
    }

    fn selects(&self, line: &ModuleLine) -> bool {
        let is_user = |wanted: &String| is_named(&line.user, wanted) || short_user(&line.user) == wanted;
        let is_method = |wanted: &String| line.method == wanted.replace('-', "_");
        self.level.is_none_or(|level| Level::of(line) >= level)
            && self.method.as_ref().is_none_or(is_method)
            && self.user.as_ref().is_none_or(is_user)
            && self.since.is_none_or(|since_us| line.time_us >= since_us)
            && self.until.is_none_or(|until_us| line.time_us <= until_us)
            && self.index.is_none_or(|index| line.log_index == index)
            && self.fault.as_ref().is_none_or(|id| line.fault_id.eq_ignore_ascii_case(id))
    }
}

/// Formats `line`, without its time, as one line that can't control a terminal.
#[must_use]
pub fn line_text(line: &ModuleLine) -> String {
    let level = Level::of(line);
    let style = match level {
        Level::Debug | Level::Info => anstyle::Style::new(),
        Level::Warning => output::paint(AnsiColor::Yellow),
        Level::Error | Level::Fault => output::paint(AnsiColor::Red),
    };
    let [method, user] = [&*line.method, short_user(&line.user)].map(|text| if text.is_empty() { "-" } else { text });
    let id = if level == Level::Fault { format!(" (fault {})", line.fault_id) } else { String::new() };
    let rest = escape(&format!("{}  {method}  {user}  {}{id}", line.log_index, line.text));
    format!("{style}{:7}{style:#}  {rest}", level.word())
}

fn line_json(NodeLine { node_id, line }: &NodeLine) -> Value {
    let [method, user, fault_id] = [&line.method, &line.user, &line.fault_id].map(|it| (!it.is_empty()).then_some(it));
    json!({
        "time_us": line.time_us,
        "level": Level::of(line).word(),
        "log_index": line.log_index,
        "method": method,
        "user": user,
        "fault_id": fault_id,
        "node_id": node_id,
        "text": line.text,
    })
}

fn short_user(user: &str) -> &str {
    user.get(..LOGIN_BYTES_SHOWN).filter(|_| user.starts_with("login:")).unwrap_or(user)
}
