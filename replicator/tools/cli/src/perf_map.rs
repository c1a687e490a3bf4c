//! Creates the file in which `perf` looks for the names of a module's functions, if the user asks for it.

use std::{
    env,
    fs::{self, File},
    io::{self, Write as _},
    os::unix::fs::OpenOptionsExt as _,
    process,
};

use replicator_machine::PerfMap;

const VARIABLE: &str = "REPLICATOR_PERF_MAP";
const OFF: [&str; 5] = ["", "0", "false", "no", "off"];

/// Creates `/tmp/perf-PID.map` if [`VARIABLE`] is set to anything but a value in [`OFF`]. A failure only prints a
/// warning.
pub(crate) fn create() -> Option<PerfMap> {
    env::var(VARIABLE).ok().filter(|value| !OFF.iter().any(|off| value.trim().eq_ignore_ascii_case(off)))?;
    let path = format!("/tmp/perf-{}.map", process::id());
    // An earlier process may have had this pid. Never open an existing file, because anybody can plant a symlink in
    // `/tmp`.
    let _ = fs::remove_file(&path);
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let warn = |error: &io::Error| _ = writeln!(io::stderr(), "warning: can't create {path} for {VARIABLE}: {error}");
    file.inspect_err(warn).ok().map(PerfMap::new)
}
