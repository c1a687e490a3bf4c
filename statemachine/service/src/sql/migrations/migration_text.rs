//! Splits a migration file at the marker comments of migration tools, such as `-- +goose Down`, and at
//! `-- replicator: in steps`.

use statemachine::TopicId;

use crate::{
    context::hex,
    sql::{Error, Migration, Result, statements::script},
};

/// The line that Drizzle generates before the first rebuild of a table in a file.
const DRIZZLE_REBUILD: &str = "PRAGMA foreign_keys=OFF;--> statement-breakpoint";

/// The sections of a migration. Each section keeps the file's line numbers. Line endings are normalised, because the
/// text ends up in the schema, and so in the replicated state.
pub(crate) struct MigrationText {
    /// The statements that run in the swap.
    pub(crate) up: String,
    /// The statements after `-- replicator: in steps`.
    pub(crate) in_steps: String,
    /// The statements of the Down section, which never run.
    down: String,
    whole: String,
    uses_environment: bool,
    /// The checksums of earlier versions of this file, from `-- replicator: replaces CHECKSUM` comments.
    replaced: Vec<String>,
    /// The first unrecognised `-- replicator:` comment.
    unknown_mark: Option<String>,
}

/// Whether a migration has statements after `-- replicator: in steps`. The host must then call the module's timers,
/// which run the steps.
#[must_use]
pub fn has_steps(migration: &str) -> bool {
    script::tokens(&MigrationText::parse(migration).in_steps).next().is_some()
}

impl MigrationText {
    pub(crate) fn of(migration: &Migration) -> Self {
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
                // These markers end a statement that has no semicolon.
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
            // Drizzle turns foreign keys on between two table rebuilds, and relies on its enclosing transaction to make
            // that pragma a no-op.
            up.insert_str(0, "begin;");
        }
        Self { up, in_steps, down, whole, uses_environment, replaced, unknown_mark }
    }

    /// Whether no statement would run.
    pub(crate) fn is_empty(&self) -> bool {
        script::tokens(&self.up).chain(script::tokens(&self.in_steps)).next().is_none()
    }

    /// Whether a statement may write, move or drop values.
    pub(crate) fn may_change_rows(&self) -> bool {
        script::statements(&self.up).chain(script::statements(&self.in_steps)).any(|(_, sql)| {
            script::begins_with(sql, &["insert", "replace", "update", "delete", "with", "alter"])
                || script::begins_with(sql, &["drop"]) && script::has_word(sql, "table")
        })
    }

    /// Fails if the file has an unknown `-- replicator:` comment, sets a pragma that wouldn't persist for its
    /// backfills, or has placeholders that Flyway or goose would substitute.
    pub(crate) fn check(&self, name: &str) -> Result<()> {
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

    /// Returns a hash of the file. If the file has a Down section, the suffix ` up` records that only the Up section
    /// ran: earlier SDKs ran both.
    pub(crate) fn checksum(&self) -> String {
        self.unmarked_checksum() + if script::tokens(&self.down).next().is_some() { " up" } else { "" }
    }

    /// Whether the stored `checksum` matches this file, or an earlier version that the file replaces.
    pub(crate) fn matches(&self, checksum: &str) -> bool {
        self.replaced.iter().chain([&self.unmarked_checksum()]).any(|own| own == checksum.trim_end_matches(" up"))
    }

    fn unmarked_checksum(&self) -> String {
        hex(&TopicId::of_name(self.whole.trim_end()).0)
    }
}
