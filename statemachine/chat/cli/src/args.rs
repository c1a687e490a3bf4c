//! The command line, and its help.

use std::{env, path::PathBuf, time::Duration};

use clap::{Args, CommandFactory as _, FromArgMatches as _, Parser, Subcommand, builder::styling};
use replicator_terminal::{Format, duration, seconds, with_plain_variables};

use crate::vote::Votes;

const STYLES: styling::Styles = styling::Styles::styled()
    .header(styling::AnsiColor::Green.on_default().bold())
    .usage(styling::AnsiColor::Green.on_default().bold())
    .literal(styling::AnsiColor::Cyan.on_default().bold())
    .placeholder(styling::AnsiColor::Cyan.on_default());

const EXAMPLES: &str = "\
Examples:
  export CHAT_ENDPOINTS=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000
  chat register alice               make an account; asks for a new password
  chat login alice                  log in; the login is kept for the next commands
  chat                              talk: type messages, see those that come; /help says how
  chat list 'b*'                    accounts whose names begin with b
  chat send bob Hello, Bob!         send a message
  chat read                         show the oldest unread messages and mark them read
  chat history bob                  what you and bob wrote
  chat group new team bob eve       make a group; `chat send team Hi!` writes to it
  chat export team                  save all that was written there, with its files
  chat react 17 👍                  react to message 17
  chat edit bob 18 Hello, Bob!      change what message 18 to bob says
  chat send bob --file cat.png      send a picture, or another small file
  chat save 19                      save the file of message 19 in the current folder
  chat listen                       show messages as they come
  chat -o json messages | jq .      the whole mailbox, for programs
  seq 100 | chat send bob --stdin   one message per line
  chat --vote whoami                ask every server, and compare what they say

Exit codes: 0 done, 1 failed, 2 wrong usage, 3 the servers disagree (with --vote).";

/// The help of `chat` without a command describes the interactive mode.
const ABOUT: &str = "\
Chat over replicated servers: messages survive the failure of a minority of them.

Without a command, chat lets you talk: it shows the last messages, then those that come, and sends the lines that you type.
/to NAME chooses whom, and /help lists what else there is. Where standard input is no terminal, it reads the same lines from \
there, and stops at the first that fails. With -o json it prints every event as one line of JSON.";

/// Chat over replicated servers: messages survive the failure of a minority of them.
#[derive(Debug, Parser)]
#[command(name = "chat", version, styles = STYLES, long_about = ABOUT, after_help = EXAMPLES, max_term_width = 100)]
pub(crate) struct Cli {
    #[command(flatten)]
    pub(crate) global: Global,
    #[command(subcommand)]
    pub(crate) command: Option<Command>,
}

/// Options of all commands.
#[derive(Debug, Clone, Args)]
#[command(next_help_heading = "Options of every command")]
pub(crate) struct Global {
    /// Addresses of the servers, separated by commas. One is enough; with several, chat also works while some of them
    /// are down. Default: those of the last login.
    #[arg(long, env = "CHAT_ENDPOINTS", value_delimiter = ',', value_name = "HOST:PORT,…", global = true)]
    pub(crate) endpoints: Vec<String>,
    /// Your TLS certificate, if the servers require one: a PEM file that also has its key and the CA certificate, or a
    /// folder with such files.
    #[arg(long, env = "CHAT_TLS", value_name = "PATH", global = true)]
    pub(crate) tls: Option<PathBuf>,
    /// Account to use, if you are logged in to several. Default: the one of the last login.
    #[arg(long, env = "CHAT_USER", value_name = "NAME", global = true)]
    pub(crate) user: Option<String>,
    /// Output format: tables for people, or JSON for programs. JSON is one document; `listen`, `send --stdin` and the
    /// interactive mode print one per line. Errors are JSON too, on standard error.
    #[arg(short, long, value_enum, default_value_t, value_name = "FORMAT", global = true)]
    pub(crate) output: Format,
    /// Read the password from the first line of this file. Default: the environment variable CHAT_PASSWORD, or a
    /// prompt.
    #[arg(long, value_name = "FILE", global = true)]
    pub(crate) password_file: Option<PathBuf>,
    /// Folder for saved logins. Default: $XDG_STATE_HOME/chat, or ~/.local/state/chat.
    #[arg(long, env = "CHAT_STATE_DIR", value_name = "FOLDER", global = true)]
    pub(crate) state_dir: Option<PathBuf>,
    /// How long to retry while no server answers: in seconds, or with a unit, such as 1m30s.
    #[arg(long, env = "CHAT_DEADLINE", value_name = "TIME", default_value = "10", value_parser = seconds, global = true)]
    pub(crate) deadline: Duration,
    /// Ask every server of the cluster, and compare the answers. Prints AGREED 3/3, MAJORITY 2/3, DISAGREE or
    /// UNCONFIRMED with the answer. Not available for `listen`, --window and the interactive mode.
    #[arg(long, global = true)]
    pub(crate) vote: bool,
    /// The results of `--vote`.
    #[arg(skip)]
    pub(crate) votes: Votes,
}

impl Cli {
    /// Parses the command line.
    ///
    /// # Errors
    /// The arguments are invalid, or the user has asked for the help or the version.
    pub(crate) fn read() -> Result<Self, clap::Error> {
        Self::from_arg_matches(&command_line().try_get_matches()?)
    }
}

/// Builds the clap command, with usage lines that show only required arguments. By default, clap would add every option
/// whose environment variable is set.
fn command_line() -> clap::Command {
    let mut command = with_plain_variables(Cli::command(), |name| env::var_os(name));
    command.build();
    let names: Vec<String> = command.get_subcommands().map(|command| command.get_name().to_owned()).collect();
    for name in names {
        command = command.mut_subcommand(name, |mut command| {
            let usage = command.render_usage().to_string();
            let usage = usage.trim_start_matches("Usage: ").to_owned();
            command.override_usage(usage)
        });
    }
    command
}

#[derive(Debug, Subcommand)]
pub(crate) enum Command {
    /// Create an account. Asks for a new password, which never leaves this computer.
    Register {
        /// Name of the account: up to 64 bytes, without spaces, * and ?. Default: --user.
        name: Option<String>,
        /// The code of your invitation, unless the servers know you by a certificate, or let everybody register.
        #[arg(long, value_name = "CODE")]
        invitation: Option<String>,
    },
    /// Log in, and save the login for later commands.
    Login {
        /// Name of the account. Default: --user.
        name: Option<String>,
        /// How long the login stays valid after its last use, such as 90s, 30m, 1h or 7d.
        #[arg(long, default_value = "1h", value_parser = duration, value_name = "TIME")]
        ttl: Duration,
    },
    /// Log out, and delete the saved login.
    Logout,
    /// Change your password, and log out your other devices. Asks for the old password and for a new one.
    Password,
    /// Create a recovery code, with which you can reset a forgotten password. It replaces the earlier code.
    RecoveryCode {
        /// Remove the recovery code, without creating a new one.
        #[arg(long)]
        remove: bool,
        /// Create the code for somebody else who has forgotten the password. Only operators can do this: the accounts
        /// that the setting `operators` lists.
        #[arg(long = "for", value_name = "NAME")]
        account: Option<String>,
    },
    /// Reset the password of an account with its recovery code, which works once.
    Recover {
        /// Name of the account. Default: --user.
        name: Option<String>,
    },
    /// List your logins on all devices, or log one out.
    Logins {
        /// Log out the login with this ID.
        #[arg(long, value_name = "ID")]
        end: Option<u64>,
    },
    /// List accounts. Needs a login.
    List {
        /// Only accounts that match this pattern: * matches any characters, and ? one. Quote the pattern.
        pattern: Option<String>,
    },
    /// List your conversations, and how many messages are unread.
    Chats,
    /// Show the messages that you sent and received in a conversation.
    History {
        /// Name of the other account, or of the group.
        name: String,
        /// Show only the last N messages.
        #[arg(long, value_name = "N", default_value_t = 20, value_parser = clap::value_parser!(u32).range(1..=1000))]
        last: u32,
        /// Only messages before the one with this ID.
        #[arg(long, value_name = "ID", default_value_t = 0)]
        before: u64,
        /// Only messages that contain these words, in any order, or have a file whose name does.
        #[arg(long, value_name = "TEXT", default_value = "")]
        search: String,
    },
    /// Save a whole conversation with its files, in a new folder.
    Export {
        /// Name of the other account, or of the group.
        name: String,
        /// The folder to create. Default: one with the conversation's name, in the current folder.
        folder: Option<PathBuf>,
    },
    /// Mute a conversation: the interactive mode and the web page then tell you only of messages that mention you.
    Mute {
        /// Name of the other account, or of the group.
        name: String,
        /// Unmute the conversation.
        #[arg(long)]
        off: bool,
    },
    /// Create or change a group.
    #[command(subcommand)]
    Group(GroupCommand),
    /// Send a message, or with --stdin one message per line.
    #[command(after_help = SEND_EXAMPLES)]
    Send(Send),
    /// Show the oldest unread messages, and mark them as read.
    Read {
        /// Maximum number of messages.
        #[arg(default_value_t = 10, value_parser = clap::value_parser!(u32).range(1..=1000))]
        count: u32,
    },
    /// Mark all messages in all your conversations as read, without showing them.
    MarkRead,
    /// Show the messages in your mailbox, including those already read. Doesn't mark them as read.
    Messages {
        /// Only unread messages, including those of groups.
        #[arg(long)]
        unread: bool,
        /// Only messages after the one with this ID.
        #[arg(long, value_name = "ID", default_value_t = 0)]
        after: u64,
        /// Only the last N messages.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=1000))]
        last: Option<u32>,
    },
    /// React to a message in your mailbox, with an emoji or another short text. Its sender is notified.
    React {
        /// ID of the message, as shown by `messages` and `listen`.
        #[arg(value_name = "ID")]
        id: u64,
        /// The reaction, which replaces your earlier one: at most 32 bytes, without spaces.
        #[arg(required_unless_present = "remove")]
        reaction: Option<String>,
        /// Remove your reaction.
        #[arg(long, conflicts_with = "reaction")]
        remove: bool,
    },
    /// Change the text of a message that you have sent. Its recipient sees that it was edited.
    Edit {
        /// Name of the recipient, or of the group.
        to: String,
        /// ID of the message, as printed by `send`.
        #[arg(value_name = "ID")]
        id: u64,
        /// The new text. Several words are joined by spaces.
        #[arg(required = true)]
        text: Vec<String>,
    },
    /// Delete a message that you have sent, for everybody.
    Unsend {
        /// ID of the message, as printed by `send`.
        #[arg(value_name = "ID")]
        id: u64,
    },
    /// Save the file that was sent with a message, and print its path.
    Save {
        /// ID of the message, as shown by `messages`, `history` and `listen`.
        #[arg(value_name = "ID")]
        id: u64,
        /// File or folder to save to. Default: the current folder. In a folder, the file keeps the name that its sender
        /// gave it, and gets a number if that name is taken.
        path: Option<PathBuf>,
        /// Overwrite the file PATH if it exists.
        #[arg(long, requires = "path")]
        overwrite: bool,
    },
    /// Delete messages from your mailbox.
    DeleteMessages {
        /// IDs of the messages, as shown by `messages`. Unknown IDs are skipped.
        #[arg(required = true, value_name = "ID")]
        ids: Vec<u64>,
    },
    /// Delete your account and its mailbox, including unread messages.
    DeleteAccount {
        /// Confirm that you want to delete the account.
        #[arg(long)]
        yes: bool,
        /// Also delete all messages that you have sent, for everybody.
        #[arg(long)]
        with_sent_messages: bool,
    },
    /// Show the unread messages and then new ones, each once, and mark them as read. Also shows the edits, reactions and
    /// deletions since the last `listen`.
    Listen {
        /// Stop after this many messages. Edits and reactions don't count.
        #[arg(long, value_name = "N", value_parser = clap::value_parser!(u64).range(1..))]
        count: Option<u64>,
        /// Stop after this many seconds. With --count, fail if fewer messages have arrived by then.
        #[arg(long, value_name = "SECONDS", value_parser = seconds)]
        timeout: Option<Duration>,
    },
    /// Show which account is logged in, and how many messages are unread.
    Whoami,
    /// Show the settings of the servers, or change some of them. Only for operators of the cluster: if it uses TLS,
    /// --tls must be an operator's certificate.
    Settings {
        /// The settings to change, such as operators=ann,bob or max_accounts=500.
        #[arg(value_name = "KEY=VALUE", value_parser = setting)]
        changes: Vec<(String, String)>,
    },
    /// Create the code of an invitation, with which others can register. Only for operators of the cluster.
    Invitation {
        /// How many accounts can be created with the code.
        #[arg(long, default_value_t = 1, value_parser = clap::value_parser!(u32).range(1..), value_name = "N")]
        uses: u32,
        /// How long the code is valid, such as 12h or 30d.
        #[arg(long, default_value = "7d", value_parser = duration, value_name = "TIME")]
        valid: Duration,
        /// Make this code invalid, instead of creating one.
        #[arg(long, value_name = "CODE", conflicts_with_all = ["uses", "valid"])]
        withdraw: Option<String>,
    },
    /// Log an account out everywhere, and refuse its logins. Only for operators of the cluster.
    Block {
        /// Name of the account. Without one, the blocked accounts are listed.
        name: Option<String>,
        /// Let the account log in again.
        #[arg(long, requires = "name")]
        off: bool,
    },
    /// Print the licence notices of this program.
    Licenses,
}

fn setting(text: &str) -> Result<(String, String), String> {
    let (key, value) = text.split_once('=').ok_or("use KEY=VALUE")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

#[derive(Debug, Subcommand)]
pub(crate) enum GroupCommand {
    /// Create a group. You are its first member.
    New {
        /// Name of the group. Quote it if it contains spaces.
        group: String,
        /// Names of the other members.
        members: Vec<String>,
    },
    /// Add accounts to a group. They can also see its earlier messages.
    Invite {
        group: String,
        #[arg(required = true)]
        members: Vec<String>,
    },
    /// Remove somebody else from a group. Only its admins can do this: whoever has created the group, and those whom
    /// they have promoted.
    Remove { group: String, member: String },
    /// Make a member an admin, who can remove others.
    Promote { group: String, member: String },
    /// End that somebody else is an admin.
    Demote { group: String, member: String },
    /// List the members of a group, and say who is an admin.
    Members { group: String },
    /// Rename a group.
    Rename { group: String, name: String },
    /// Leave a group. The group is deleted when its last member leaves.
    Leave { group: String },
}

const SEND_EXAMPLES: &str = "\
Examples:
  chat send bob Hello, Bob!
  chat send bob -- --strange-looking text
  chat send bob --file cat.png What a cat!
  seq 1000 | chat send bob --stdin                 prints `sent 17 to bob` for each line
  chat send bob --stdin --window 32 < many-lines   faster: up to 32 lines on their way at once";

#[derive(Debug, Args)]
pub(crate) struct Send {
    /// Name of the recipient, or of a group.
    pub(crate) to: String,
    /// The message. Several words are joined by spaces.
    #[arg(required_unless_present_any = ["stdin", "file"])]
    pub(crate) text: Vec<String>,
    /// Send this file of up to 4 MiB. A text is optional then.
    #[arg(long, value_name = "PATH", conflicts_with = "stdin")]
    pub(crate) file: Option<PathBuf>,
    /// Send each line of standard input as a message, and print a line for each that has arrived. Empty lines are
    /// skipped.
    #[arg(long, conflicts_with = "text")]
    pub(crate) stdin: bool,
    /// Reply to the message with this ID.
    #[arg(long, value_name = "ID", conflicts_with = "stdin")]
    pub(crate) reply_to: Option<u64>,
    /// Maximum number of lines that are sent before the first of them is acknowledged. Default: 1. Lines arrive in
    /// order, but those after a rejected line may still arrive. Public servers take one line at a time, unless you
    /// have a certificate.
    #[arg(long, value_name = "N", requires = "stdin", conflicts_with = "text",
          value_parser = clap::value_parser!(u32).range(1..=1024))]
    pub(crate) window: Option<u32>,
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn definition_of_the_command_line_is_valid() {
        Cli::command().debug_assert();
        command_line().debug_assert();
    }

    #[test]
    fn usage_line_omits_options_set_by_the_environment() {
        let error = command_line().try_get_matches_from(["chat", "--endpoints", "a:1", "send"]).unwrap_err();
        let said = error.to_string();
        assert!(said.contains("Usage: chat send [OPTIONS] <TO> [TEXT]...\n"), "{said}");
    }

    #[test]
    fn text_or_lines_but_not_both() {
        assert!(Cli::try_parse_from(["chat", "send", "bob", "hi", "there"]).is_ok());
        assert!(Cli::try_parse_from(["chat", "send", "bob", "--stdin", "--window", "8"]).is_ok());
        assert!(Cli::try_parse_from(["chat", "send", "bob"]).is_err());
        assert!(Cli::try_parse_from(["chat", "send", "bob", "hi", "--stdin"]).is_err());
        assert!(Cli::try_parse_from(["chat", "send", "bob", "hi", "--window", "8"]).is_err());
        assert!(Cli::try_parse_from(["chat", "send", "bob", "--file", "cat.png"]).is_ok());
        assert!(Cli::try_parse_from(["chat", "send", "bob", "--file", "cat.png", "--stdin"]).is_err());
        assert!(Cli::try_parse_from(["chat", "save", "1", "--overwrite"]).is_err(), "its sender would choose the file");
        assert!(Cli::try_parse_from(["chat"]).is_ok_and(|cli| cli.command.is_none()));
        assert!(Cli::try_parse_from(["chat", "react", "1"]).is_err());
        assert!(Cli::try_parse_from(["chat", "react", "1", "ok", "--remove"]).is_err());
        assert!(Cli::try_parse_from(["chat", "edit", "bob", "1"]).is_err());
        assert!(Cli::try_parse_from(["chat", "settings", "operators"]).is_err());
    }
}
