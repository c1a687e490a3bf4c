//! A record of the audit trail, and its encoding as a line of text.
//!
//! A line is `#`, then the tab-separated fields of [`RecordedChange`], then a last field `.`, whose absence reveals a
//! torn line. Stored files may also have *old lines*, without the `#`: only time, epoch, node, user and a text.

use replicator_types::LogIndex;

/// Maximum length of a line, in bytes. It follows from the limits of the fields.
pub(super) const LINE_BYTES_MAX: usize = 2_500;
/// Replaces [`RecordedChange::data`] after an erasure.
const ERASED: &str = "(erased)";
/// Ends the text of a record with an unknown outcome, in an old line.
const OLD_UNKNOWN: &str = " (it isn't known whether this happened)";
/// Assumed maximum lead of a node's clock over log time. Records from old lines have no log index, so an
/// erasure selects them by their time.
const CLOCK_AHEAD_MAX_US: i64 = 3_600 * 1_000_000;

/// A record of the audit trail: an operator's command, or an election.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct RecordedChange {
    /// When the change began, in microseconds since 1970 on this node's clock.
    pub time_us: i64,
    /// Identifies the record together with `time_us`. 0 for a record from an old line.
    pub number: u64,
    /// The term or epoch that began with the election. 0 for an operator's change.
    pub epoch: u64,
    /// An erasure after this log index removes `data` and `error`.
    pub log_index: LogIndex,
    /// Number of the command's calls that have succeeded.
    pub done: u64,
    /// Number of the command's calls that were rejected.
    pub refused: u64,
    /// Number of the command's calls whose outcome is unknown.
    pub unknown: u64,
    /// Seconds from the first call to the last, for a bulk command whose calls are separate requests. `None` if the
    /// calls are retries of one change.
    pub bulk_s: Option<u64>,
    /// Name of the node that carried out the change, or became the primary.
    pub node: String,
    /// Name of the operator. Empty for an election.
    pub user: String,
    /// Identifies an import on all nodes. Empty for other changes.
    pub import_id: String,
    /// Description of the change, without user data.
    pub what: String,
    /// The rest of the description, which may contain user data: a statement, or a user's name.
    pub data: String,
    /// The reason for the last rejection, which may contain user data.
    pub error: String,
}

impl RecordedChange {
    /// Removes user data if the record precedes the erasure at the log index `index` and log time `time_us`.
    pub fn erase_before(&mut self, index: LogIndex, time_us: i64) {
        let is_later = self.number == 0 && self.time_us > time_us.saturating_add(CLOCK_AHEAD_MAX_US);
        if self.log_index >= index || is_later {
            return;
        }
        if !self.data.is_empty() {
            self.data = ERASED.to_owned();
        }
        self.error.clear();
    }

    /// Encodes the record as a line. Truncates long texts, and replaces control characters by spaces.
    pub(super) fn line(&self) -> String {
        let Self { time_us, number, epoch, log_index: LogIndex(index), done, refused, unknown, .. } = self;
        let bulk_s = self.bulk_s.map(|seconds| seconds.to_string()).unwrap_or_default();
        let texts = [
            (&self.node, 100),
            (&self.user, 300),
            (&self.import_id, 64),
            (&self.what, 700),
            (&self.data, 800),
            (&self.error, 300),
        ];
        let texts = texts.map(|(text, max)| text[..text.floor_char_boundary(max)].replace(char::is_control, " "));
        let texts = texts.join("\t");
        format!("#{time_us}\t{number}\t{epoch}\t{index}\t{done}\t{refused}\t{unknown}\t{bulk_s}\t{texts}\t.")
    }

    /// Parses a line. `None` if a crash has torn it.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let Some(line) = line.strip_prefix('#') else { return Self::parse_old(line) };
        let mut fields = line.split('\t');
        let record = Self {
            time_us: fields.next()?.parse().ok()?,
            number: fields.next()?.parse().ok()?,
            epoch: fields.next()?.parse().ok()?,
            log_index: LogIndex(fields.next()?.parse().ok()?),
            done: fields.next()?.parse().ok()?,
            refused: fields.next()?.parse().ok()?,
            unknown: fields.next()?.parse().ok()?,
            bulk_s: fields.next()?.parse().ok(),
            node: fields.next()?.to_owned(),
            user: fields.next()?.to_owned(),
            import_id: fields.next()?.to_owned(),
            what: fields.next()?.to_owned(),
            data: fields.next()?.to_owned(),
            error: fields.next()?.to_owned(),
        };
        // A power failure during the next append may have left zeros after the line.
        fields.next()?.starts_with('.').then_some(record)
    }

    /// Parses an old line, and splits the user data off its text.
    fn parse_old(line: &str) -> Option<Self> {
        let mut fields = line.splitn(5, '\t');
        let (time_us, epoch) = (fields.next()?.parse().ok()?, fields.next()?.parse().ok()?);
        let (node, user, text) = (fields.next()?.to_owned(), fields.next()?.to_owned(), fields.next()?);
        let (text, unknown) = text.strip_suffix(OLD_UNKNOWN).map_or((text, 0), |text| (text, 1));
        let verbs = ["send a request as ", "send queries as ", "log out "];
        let data = match verbs.iter().find_map(|verb| text.strip_prefix(verb)) {
            Some(tool) if tool.starts_with("operator:") => tool.split_once(": ").map_or("", |(_, request)| request),
            Some(user) => user.split_once(':').map_or(user, |(_, name)| name),
            None => "",
        };
        let (what, data) = (text[..text.len() - data.len()].to_owned(), data.to_owned());
        Some(Self { time_us, epoch, unknown, node, user, what, data, ..Self::default() })
    }
}
