//! Reads the comments by which migration tools divide a file, and the mark for statements that run in steps.

use statemachine::TopicId;

use super::{Error, Migration, Result, script};
use crate::context::hex;

/// The line that Drizzle generates before the first rebuild of a table in a file.
const DRIZZLE_REBUILD: &str = "PRAGMA foreign_keys=OFF;--> statement-breakpoint";

/// The parts of a migration. Each keeps the line numbers of the file, and is the same for all line endings: it gets
/// into the schema, and so into the state.
pub(super) struct MigrationText {
    /// The statements that run in the swap.
    pub(super) up: String,
    /// The statements after `-- replicator: in steps`.
    pub(super) in_steps: String,
    /// The statements for going back, which never run.
    down: String,
    whole: String,
    uses_environment: bool,
    /// The checksums of earlier texts, after `-- replicator: replaces`.
    replaced: Vec<String>,
    /// A comment for this crate that it doesn't know.
    unknown_mark: Option<String>,
}

/// Whether a migration has statements that run in steps. Its module then needs the host's calls of timers.
#[must_use]
pub fn has_steps(migration: &str) -> bool {
    script::tokens(&MigrationText::parse(migration).in_steps).next().is_some()
}

impl MigrationText {
    pub(super) fn of(migration: &Migration) -> Self {
        Self::parse(&migration.sql)
    }

    fn parse(sql: &str) -> Self {
        const UP: usize = 0;
        const IN_STEPS: usize = 1;
        const DOWN: usize = 2;
        let whole = sql.trim_start_matches('\u{feff}').replace("\r\n", "\n").replace('\r', "\n");
        let (mut parts, mut part, mut start, mut uses_environment) = (<[String; 3]>::default(), UP, 0, false);
        let (mut replaced, mut unknown_mark) = (Vec::new(), None);
        let mut append = |part: usize, text: &str, end: &str| {
            let lines = "\n".repeat(text.matches('\n').count());
            (0..).zip(&mut parts).for_each(|(at, to)| if at == part { to.extend([text, end]) } else { *to += &lines });
        };
        for (at, comment) in script::line_comments(&whole) {
            let lower = comment[2..].to_ascii_lowercase();
            let words = Vec::from_iter(lower.split([' ', '\t', '\n', ':']).filter(|word| !word.is_empty()));
            let is_dbmate = lower.contains("migrate:");
            let next = match words[..] {
                ["migrate", ..] if !is_dbmate => continue,
                ["+goose" | "+migrate" | "migrate", "up", ..] => UP,
                ["+goose" | "+migrate" | "migrate", "down", ..] => DOWN,
                ["replicator", "in", "steps"] | ["replicator", "in-steps"] => part.max(IN_STEPS),
                ["replicator", "replaces", checksum] => {
                    replaced.push(checksum.to_owned());
                    continue;
                }
                // These end a statement that has no semicolon.
                ["+goose" | "+migrate", "statementend"] | [">", "statement-breakpoint"] => part,
                _ => {
                    unknown_mark = unknown_mark
                        .or_else(|| lower.trim().starts_with("replicator:").then(|| comment.trim().to_owned()));
                    uses_environment |= words == ["+goose", "envsub", "on"];
                    continue;
                }
            };
            let text = &whole[start..at];
            let is_open = script::tokens(text).last().is_some_and(|(_, token)| token != ";");
            append(part, text, if is_open { ";" } else { "" });
            (part, start) = (next, at);
        }
        append(part, &whole[start..], "");
        let [mut up, in_steps, down] = parts;
        if up.contains(DRIZZLE_REBUILD) {
            // Drizzle turns the keys on between two rebuilds. Only its own transaction makes that pragma do nothing.
            up.insert_str(0, "begin;");
        }
        Self { up, in_steps, down, whole, uses_environment, replaced, unknown_mark }
    }

    /// Whether no statement would run.
    pub(super) fn is_empty(&self) -> bool {
        script::tokens(&self.up).chain(script::tokens(&self.in_steps)).next().is_none()
    }

    /// Whether a statement may write, move or drop values.
    pub(super) fn may_change_rows(&self) -> bool {
        script::statements(&self.up).chain(script::statements(&self.in_steps)).any(|(_, sql)| {
            script::begins_with(sql, &["insert", "replace", "update", "delete", "with", "alter"])
                || script::begins_with(sql, &["drop"]) && script::has_word(sql, "table")
        })
    }

    /// Fails if the file's tool would replace placeholders in it, or if it has an unknown mark.
    pub(super) fn check(&self, name: &str) -> Result<()> {
        if let Some(mark) = &self.unknown_mark {
            return Err(Error::new(format!("`{mark}` is neither `in steps` nor `replaces CHECKSUM`")));
        }
        let sets =
            |pragma: &&str| script::tokens(&self.in_steps).next().is_some() && script::has_word(&self.up, pragma);
        if let Some(pragma) = ["case_sensitive_like", "recursive_triggers"].into_iter().find(sets) {
            return Err(Error::new(format!("pragma {pragma} wouldn't hold for the statements in steps")));
        }
        let is_of_flyway = name.starts_with(['V', 'v', 'R']);
        let has = |mark| script::tokens(&self.up).any(|(_, token)| token.contains(mark));
        if (is_of_flyway && has("${")) || (self.uses_environment && has("$")) {
            return Err(Error::new("placeholders such as ${name} aren't replaced: write their values into the file"));
        }
        Ok(())
    }

    /// Returns a hash of the text. It is marked if there is a Down part, which earlier SDKs have run too.
    pub(super) fn checksum(&self) -> String {
        self.unmarked_checksum() + if script::tokens(&self.down).next().is_some() { " up" } else { "" }
    }

    /// Whether a database with this `checksum` has had the migration.
    pub(super) fn matches(&self, checksum: &str) -> bool {
        self.replaced.iter().chain([&self.unmarked_checksum()]).any(|own| own == checksum.trim_end_matches(" up"))
    }

    fn unmarked_checksum(&self) -> String {
        hex(&TopicId::of_name(self.whole.trim_end()).0)
    }
}
