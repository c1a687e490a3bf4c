//! Code that the command lines of `replicator` and `chat` share.
//!
//! Both print text for people and JSON for programs, store sessions in private files between calls, compare replicas
//! with `--vote`, and normalise environment variables and text files.

mod arguments;
mod error;
mod escape;
pub mod private_file;
mod text;
mod variables;
mod vote;

pub use replicator_input::{
    BadLine, Cause, DURATION_RULES, Encoding, Lines, NotText, UTF_8, decode, decode_as, duration, host, list,
    milliseconds, read_text, seconds, size, unquoted,
};

pub use self::{
    arguments::{Format, wants_json},
    error::{is_reader_gone, status},
    escape::{escape, escape_lines, escape_output, is_unsafe},
    text::{bytes, count, date_time, exact_utc, hex, paint, print_stderr, print_text, table, table_text, utc},
    variables::with_plain_variables,
    vote::{Ballot, ReplicaResponse, vote_text},
};
