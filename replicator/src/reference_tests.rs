//! Makes the manual's list of commands from their definitions, and checks that the committed page is up to date.
//!
//! The page has the words of `--help`: a field `/// The node's name` becomes the row "`NODE` | The node's name."
//! Flags that many commands share are printed once, at the end. `make reference` writes the page.

use std::{env, fs};

use clap::{Arg, Command, CommandFactory as _, builder::StyledStr};

use crate::{Cli, help::GROUPS};

const PAGE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../docs/reference/commands.md");

const INTRODUCTION: &str = "\
<!-- `make reference` writes this page from the help texts of the commands. -->

# Commands

This page lists the commands of `replicator`, in the words of `--help`. Flags that many commands take are described
once, under [Shared flags](#shared-flags). The commands of the program `chat` are in `chat --help` and in
[the chat's manual](../../statemachine/chat/README.md).

A command exits with 0 on success, with 1 on failure, and with 2 if it was used wrongly. The exit code 3 means that
replicas or runs disagree, or that data is damaged.
";

/// The groups of shared flags. Each has a title, a command that takes the group, and the long names of the flags.
const SHARED_FLAGS: [(&str, &str, &str); 7] = [
    ("Endpoints", "status", "endpoints"),
    ("TLS", "status", "tls"),
    ("Output", "status", "output"),
    ("Certificate authority", "certificates node", "dir"),
    ("Backup store", "backup list", "key-file credentials-file cloud-credentials"),
    (
        "Node settings",
        "node",
        "config name data-dir client-address peer-address client-listen-address peer-listen-address tls-identity \
         metrics-address join votes prefer-primary peer mode log-format",
    ),
    (
        "Limits",
        "init",
        "apply-fuel query-fuel memory-pages request-bytes output-bytes sessions session-window session-ttl-ms \
         session-ttl-max-ms tick-ms retained-push-bytes snapshot-fuel restore-fuel chunk-bytes",
    ),
];

/// A group of flags that the page describes once.
struct FlagGroup {
    title: &'static str,
    /// One table row per flag. A command takes the group if it has all of these rows, word for word.
    rows: Vec<String>,
}

#[test]
fn reference_lists_every_command() {
    let mut program = Cli::command().disable_help_subcommand(true).propagate_version(false);
    program.build();
    let shared = SHARED_FLAGS.map(|(title, path, flags)| FlagGroup { title, rows: flag_rows(&program, path, flags) });
    let (mut overview, mut sections) = (String::new(), String::new());
    for (title, names) in GROUPS {
        overview += &format!("\n| to {title} | |\n|---|---|\n");
        for command in names.iter().filter_map(|name| program.find_subcommand(name)) {
            let (name, about) = (command.get_name(), table_cell(&prose(command.get_about())));
            overview += &format!("| [`{name}`](#replicator-{name}) | {about} |\n");
            sections += &section(command, "##", &shared);
        }
    }
    sections += "\n## Shared flags\n\nEach command above names the groups that it takes.\n";
    sections.extend(shared.iter().map(|group| format!("\n### {}\n{}", group.title, table(&group.rows))));
    let page = format!("{INTRODUCTION}{overview}{sections}");
    if env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(PAGE, &page).unwrap();
    }
    assert!(fs::read_to_string(PAGE).unwrap() == page, "{PAGE} is outdated: run `make reference`");
}

/// Returns the table rows for the `flags` of the subcommand at `path`. Both are lists of names, separated by spaces.
fn flag_rows(program: &Command, path: &str, flags: &str) -> Vec<String> {
    let command = path.split(' ').try_fold(program, |parent, name| parent.find_subcommand(name));
    let command = command.unwrap_or_else(|| panic!("there is no command `{path}`"));
    let row = |name: &str| {
        let flag = command.get_arguments().find(|flag| flag.get_long() == Some(name));
        argument_row(flag.unwrap_or_else(|| panic!("`{path}` has no flag --{name}")))
    };
    flags.split(' ').map(row).collect()
}

/// Describes a command under a heading of the given `level`, and its subcommands below it.
fn section(command: &Command, level: &str, shared: &[FlagGroup]) -> String {
    let name = command.get_bin_name().expect("the program is built");
    let about = prose(command.get_long_about().or(command.get_about()));
    let usage = command.clone().render_usage().to_string();
    // Further lines of the usage are for subcommands, which get sections of their own.
    let usage = usage.lines().next().unwrap_or_default();
    let mut text = format!("\n{level} {name}\n\n{about}\n\n```text\n{usage}\n```\n");
    text += &arguments(command, shared);
    text += &match name {
        // Their notes are a copy of that page's tables.
        "replicator node" | "replicator witness" => {
            "\n[Configuration](configuration.md) lists the keys of the file.\n".to_owned()
        }
        _ => command.get_after_help().map(notes).unwrap_or_default(),
    };
    text.extend(command.get_subcommands().filter(|sub| !sub.is_hide_set()).map(|sub| section(sub, "###", shared)));
    text
}

/// Returns a table of the command's own arguments, followed by links to the groups of shared flags that it takes.
fn arguments(command: &Command, shared: &[FlagGroup]) -> String {
    let all = command.get_positionals().chain(command.get_arguments().filter(|flag| !flag.is_positional()));
    let mut rows: Vec<_> = all.filter(|it| !it.is_hide_set() && it.get_id() != "help").map(argument_row).collect();
    let mut links = Vec::new();
    for group in shared {
        if group.rows.iter().all(|row| rows.contains(row)) {
            rows.retain(|row| !group.rows.contains(row));
            links.push(format!("[{}](#{})", group.title, group.title.to_lowercase().replace(' ', "-")));
        }
    }
    if links.is_empty() { table(&rows) } else { format!("{}\nShared flags: {}.\n", table(&rows), links.join(", ")) }
}

fn table(rows: &[String]) -> String {
    if rows.is_empty() { String::new() } else { format!("\n| argument | meaning |\n|---|---|\n{}", rows.concat()) }
}

/// Converts the notes at the end of a command's help to Markdown. Indented lines, such as examples, become code.
fn notes(help: &StyledStr) -> String {
    let help = help.to_string();
    let lines: Vec<_> = help.lines().collect();
    let is_code = |line: &str| line.starts_with("  ");
    let blocks = lines.chunk_by(|one, next| !one.is_empty() && !next.is_empty() && is_code(one) == is_code(next));
    let markdown = blocks.filter(|block| !block[0].is_empty()).map(|block| match is_code(block[0]) {
        true => format!("\n```text\n{}```\n", String::from_iter(block.iter().map(|line| format!("{}\n", &line[2..])))),
        false => format!("\n{}\n", prose(Some(&block.join(" ").into()))),
    });
    markdown.collect()
}

fn argument_row(argument: &Arg) -> String {
    let short = argument.get_short().map(|letter| format!("`-{letter}`, ")).unwrap_or_default();
    let mut meaning = prose(argument.get_long_help().or(argument.get_help()));
    let defaults: Vec<_> = argument.get_default_values().iter().map(|value| value.to_string_lossy()).collect();
    let default = defaults.join(",");
    if argument.get_action().takes_values() && !argument.is_hide_default_value_set() && !default.is_empty() {
        meaning += &format!(" Default: `{default}`.");
    }
    if let Some(variable) = argument.get_env() {
        meaning += &format!(" Variable: `{}`.", variable.display());
    }
    let is_listed = !argument.is_hide_possible_values_set();
    for value in argument.get_possible_values().iter().filter(|value| is_listed && !value.is_hide_set()) {
        let help = value.get_help().map(|help| format!(": {}", prose(Some(help)))).unwrap_or_default();
        meaning += &format!("\n`{}`{help}", value.get_name());
    }
    format!("| {short}`{}` | {} |\n", table_cell(&argument.to_string()), table_cell(&meaning))
}

/// Converts a help text to Markdown, with the last full stop that clap removes. Only backticks keep their meaning.
fn prose(help: Option<&StyledStr>) -> String {
    let (mut text, mut is_code) = (String::new(), false);
    for character in help.expect("every command and flag has a help text").to_string().trim_end().chars() {
        is_code ^= character == '`';
        if !is_code && r"\<*[~$".contains(character) {
            text.push('\\');
        }
        text.push(character);
    }
    if text.ends_with(['.', '?', '…', ':']) { text } else { text + "." }
}

fn table_cell(text: &str) -> String {
    text.replace('|', r"\|").replace("\n\n", "\n").replace('\n', "<br>")
}
