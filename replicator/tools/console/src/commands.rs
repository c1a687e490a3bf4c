//! The allowlist of commands and flags that the console's web page may run.
//!
//! The page displays text from an application's users. If such text ever led to cross-site scripting, the script would
//! be limited to these commands. In particular, it couldn't read or write the operator's files.

use anyhow::{bail, ensure};

/// Which arguments of a command may name files, and are therefore confined to the console's own folder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operands {
    /// No argument names a file.
    Plain,
    /// Every operand and every value of a flag may name a file.
    Files,
    /// The same, except for the operands after `--`.
    FilesInFlags,
}

/// The allowed commands, as `(command, allowed flags, kind of arguments)`.
const COMMANDS: [(&str, &str, Operands); 33] = [
    ("status", "--watch --verify --connections", Operands::Plain),
    ("metrics", "--last", Operands::Plain),
    ("call", "--user", Operands::Plain),
    ("query", "--user --watch --node", Operands::Plain),
    ("sql --tables", "", Operands::Plain),
    ("sql", "--write --yes --limit", Operands::Plain),
    ("export", "--format --semicolons --index --file", Operands::FilesInFlags),
    ("listen", "--after", Operands::Plain),
    ("logs", "--follow --limit --level --method --user --fault", Operands::Plain),
    ("member list", "", Operands::Plain),
    ("member add", "--timeout", Operands::Plain),
    ("member promote", "", Operands::Plain),
    ("member remove", "", Operands::Plain),
    ("member replace", "--timeout", Operands::Plain),
    ("member transfer", "", Operands::Plain),
    ("module interface", "", Operands::Plain),
    ("module list", "", Operands::Plain),
    ("module upload", "", Operands::Files),
    ("module diff", "", Operands::Files),
    ("module download", "", Operands::Files),
    ("module activate", "--expected --dry-run --yes", Operands::Files),
    ("module rollback", "--expected --dry-run --yes", Operands::Plain),
    ("module remove", "", Operands::Plain),
    (
        "limits",
        "--apply-fuel --query-fuel --memory-pages --request-bytes --output-bytes --sessions --session-window --session-ttl-ms \
         --session-ttl-max-ms --retained-push-bytes --tick-ms --snapshot-fuel --restore-fuel --chunk-bytes --kept-reply-bytes \
         --least-length",
        Operands::Plain,
    ),
    ("logout", "", Operands::Plain),
    ("fetches", "--give-up", Operands::Plain),
    ("workflows", "--show --cancel --end --limit", Operands::Plain),
    ("timers", "--end --method --limit", Operands::Plain),
    ("snapshot take", "", Operands::Plain),
    ("snapshot save", "--node", Operands::Files),
    ("log requests", "--user --method --since --until --refused --limit --node", Operands::Plain),
    ("log changes", "", Operands::Plain),
    ("replay", "--diff", Operands::Files),
];

/// Returns the arguments for `replicator`, or an error if the page may not run this command.
pub(crate) fn arguments(words: &[String]) -> anyhow::Result<Vec<String>> {
    let named = |command: &str| command.split(' ').eq(words.iter().take(command.split(' ').count()));
    let Some((command, flags, operands)) = COMMANDS.into_iter().find(|(command, ..)| named(command)) else {
        bail!("the console doesn't run `replicator {}`", words.join(" "));
    };
    let (name, rest) = words.split_at(command.split(' ').count());
    // No word after `--` is a flag of `replicator`.
    let (options, literals) = rest.split_at(rest.iter().position(|word| word == "--").unwrap_or(rest.len()));
    ensure!(
        operands != Operands::Files || literals.is_empty(),
        "the console doesn't run `replicator {command}` with --"
    );
    for word in options {
        let mut value = Some(word.as_str());
        if word.starts_with('-') {
            let flag;
            (flag, value) = word.split_once('=').map_or((word.as_str(), None), |(flag, value)| (flag, Some(value)));
            let is_known = flags.split(' ').any(|known| known == flag);
            ensure!(is_known, "the console doesn't run `replicator {command}` with {flag}");
        }
        if let Some(value) = value.filter(|_| operands != Operands::Plain) {
            ensure!(is_file_name(value), "{value:?} is no name of a file in the console's folder");
        }
    }
    Ok([name, &["-o", "json"].map(str::to_owned), rest].concat())
}

/// Whether `name` is a plain file name that can't escape the console's temporary directory.
pub(crate) fn is_file_name(name: &str) -> bool {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "._-".contains(c);
    name.starts_with(|first: char| first.is_ascii_alphanumeric()) && name.chars().all(is_plain)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(line: &str) -> Result<String, String> {
        let words: Vec<String> = line.split(' ').map(str::to_owned).collect();
        arguments(&words).map(|arguments| arguments.join(" ")).map_err(|error| error.to_string())
    }

    #[test]
    fn commands_get_their_output_format() {
        for (line, expected) in [
            ("status --watch 0.5", "status -o json --watch 0.5"),
            ("member transfer n2", "member transfer -o json n2"),
            ("query --user=account:ann -- rooms", "query -o json --user=account:ann -- rooms"),
            ("call -- attach --file=a", "call -o json -- attach --file=a"),
            ("export --file=a.csv -- my/table", "export -o json --file=a.csv -- my/table"),
            ("sql --tables", "sql --tables -o json"),
            ("sql --write --limit 5 -- --comment", "sql -o json --write --limit 5 -- --comment"),
            ("module upload new.wasm", "module upload -o json new.wasm"),
            ("replay --diff 4000 5000", "replay -o json --diff 4000 5000"),
        ] {
            assert_eq!(told(line).as_deref(), Ok(expected));
        }
    }

    #[test]
    fn other_commands_flags_and_files_are_refused() {
        for line in [
            "node",
            "certificates create",
            "member",
            "status --endpoints=elsewhere:7101",
            "call --file secret {}",
            "log requests --data-dir /var/lib",
            "sql --from /var/lib select",
            "sql --tables --from /var/lib",
            "replay --export run",
            "replay --diff 1 2 /var/lib/replicator/n1",
            "module rollback --save-dir /tmp",
            "module upload /etc/passwd",
            "module diff ../secret",
            "snapshot save .profile",
            "snapshot save -",
            "snapshot save -- /tmp/a",
            "call --file",
            "export --file=/tmp/a -- orders",
            "export --file ../a -- orders",
            "export --dir a",
            "",
        ] {
            assert!(told(line).is_err(), "{line}");
        }
    }
}
