//! Groups the subcommands in `--help` by audience.
//!
//! clap has one heading for all subcommands, so the list is part of a help template. The subcommands themselves are
//! unchanged, for manual pages, completions and `help COMMAND`.

use std::fmt::Write as _;

use clap::Command;

/// The title and the commands of each group.
pub(crate) const GROUPS: [(&str, &[&str]); 5] = [
    ("write an application", &["demo", "dev", "test", "module", "replay", "bench"]),
    (
        "use an application and its data",
        &[
            "call",
            "query",
            "listen",
            "logs",
            "sql",
            "export",
            "import",
            "timers",
            "workflows",
            "fetches",
            "logout",
            "erase",
        ],
    ),
    ("set up a cluster", &["certificates", "node", "witness", "init"]),
    (
        "operate a cluster",
        &[
            "status",
            "console",
            "metrics",
            "log",
            "member",
            "app-config",
            "limits",
            "backup",
            "snapshot",
            "upgrade",
            "recover",
        ],
    ),
    ("get help", &["completions", "licenses", "help"]),
];

/// Description of `help`. clap adds that command only when it parses a command line.
const ABOUT_HELP: &str = "Print this message or the help of a command";

/// Makes the help of `program` list its commands in groups.
pub(crate) fn with_groups(program: Command) -> Command {
    let (header, literal) = (*program.get_styles().get_header(), *program.get_styles().get_literal());
    let width = program.get_subcommands().map(|command| command.get_name().len()).max().unwrap_or(0);
    let mut template = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (title, names) in GROUPS {
        // Scripts look for commands between a line that begins with "Commands:" and the next empty line.
        let _ = writeln!(template, "\n{header}Commands: {title}{header:#}");
        for &name in names {
            let about = match name {
                "help" => ABOUT_HELP.to_owned(),
                _ => program.find_subcommand(name).and_then(Command::get_about).unwrap_or_default().to_string(),
            };
            let _ = writeln!(template, "  {literal}{name:width$}{literal:#}  {about}");
        }
    }
    program.help_template(format!("{template}\n{header}Options:{header:#}\n{{options}}"))
}

#[cfg(test)]
mod tests {
    use std::ffi::OsString;

    use clap::CommandFactory as _;

    use super::*;
    use crate::{Cli, parse};

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = Cli::command();
        let visible = program.get_subcommands().filter(|command| !command.is_hide_set());
        let mut commands: Vec<_> = visible.map(Command::get_name).chain(["help"]).collect();
        let mut grouped = GROUPS.map(|(_, names)| names).concat();
        commands.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, commands);
    }

    #[test]
    fn every_way_to_ask_for_help_shows_the_groups() {
        for line in ["replicator", "replicator -h", "replicator --help", "replicator help"] {
            let help = parse(line.split(' ').map(OsString::from).collect(), |_| None).unwrap_err().to_string();
            let sections = help.split("\n\n").filter(|section| section.starts_with("Commands:"));
            let listed: Vec<Vec<_>> = sections
                .map(|section| section.lines().skip(1).filter_map(|row| row.split_whitespace().next()).collect())
                .collect();
            assert_eq!(listed, GROUPS.map(|(_, names)| names), "{line}");
            assert!(help.contains("  Run one node\n") && help.contains("--version"), "{help}");
        }
    }
}
