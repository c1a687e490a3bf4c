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

/// Returns None unless [`VARIABLE`] is set. A failure is only printed, as the process can work without the file.
pub(crate) fn create() -> Option<PerfMap> {
    env::var(VARIABLE).ok().filter(|value| !OFF.iter().any(|off| value.trim().eq_ignore_ascii_case(off)))?;
    let path = format!("/tmp/perf-{}.map", process::id());
    // An earlier process may have had this id. Anybody can put a link there, so an existing file is never opened.
    let _ = fs::remove_file(&path);
    let file = File::options().write(true).create_new(true).mode(0o600).open(&path);
    let warn = |error: &io::Error| _ = writeln!(io::stderr(), "warning: can't create {path} for {VARIABLE}: {error}");
    file.inspect_err(warn).ok().map(PerfMap::new)
}
