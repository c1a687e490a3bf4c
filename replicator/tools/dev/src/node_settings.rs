//! Combines the settings of a local cluster with those of `--node-config`, and checks them before a node starts.

use std::path::Path;

use anyhow::Context as _;
use replicator_cluster::Cluster;
use replicator_node::config::{ConfigError, NodeConfig, NodeFlags};

/// Merges two TOML texts. `defaults` has one key per line, followed by at most one table. A key in `given` overrides the
/// same key in `defaults`.
#[must_use]
pub(crate) fn combine(defaults: &str, given: &str) -> String {
    fn key(line: &str) -> Option<&str> {
        Some(line.split_once('=')?.0.trim())
    }
    let is_before_tables = |line: &&str| !line.trim_start().starts_with('[');
    let is_set_in = |lines: &[&str], line: &str| {
        key(line).is_some() && lines.iter().copied().take_while(is_before_tables).any(|other| key(other) == key(line))
    };
    let given: Vec<&str> = given.lines().collect();
    let is_kept = |line: &&str| key(line).is_some() && !is_set_in(&given, line);
    let mut lines: Vec<&str> = defaults.lines().take_while(is_before_tables).filter(is_kept).collect();
    lines.extend(&given);
    // TOML allows each header only once, and all keys that follow it belong to its table.
    let mut table: Vec<&str> = defaults.lines().skip_while(is_before_tables).collect();
    match table.first().and_then(|header| lines.iter().position(|line| line.trim_start().starts_with(header))) {
        Some(at) => {
            table.retain(|line| !is_set_in(&lines[at + 1..], line));
            lines.splice(at..=at, table);
        }
        None => lines.extend(table),
    }
    lines.join("\n") + "\n"
}

/// Fails if the nodes' generated configuration, which includes the settings of `file`, is invalid.
pub(crate) fn check(cluster: &Cluster, file: &Path) -> anyhow::Result<()> {
    let load = |file: &Path| NodeConfig::load(&NodeFlags { config: Some(file.into()), ..NodeFlags::default() }, false);
    let Err(error) = load(&cluster[0].config) else { return Ok(()) };
    // Prefer the error from loading `file` alone, whose line numbers match the user's file. A pipe can't be read again.
    match file.is_file().then(|| load(file)) {
        Some(Err(own @ ConfigError::File(_))) => Err(own.into()),
        _ => Err(error).with_context(|| format!("the nodes can't use the settings in {}", file.display())),
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    fn checked(given: &str) -> Result<(), String> {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("more.toml");
        fs::write(&file, given).unwrap();
        let settings = combine("log = \"warn\"\nmode = \"chain\"\n\n[chain]\npersist_order = \"parallel\"\n", given);
        let cluster = Cluster::prepare(Path::new("replicator"), folder.path(), 3, 0, &settings).unwrap();
        check(&cluster, &file).map_err(|error| format!("{error:#}"))
    }

    #[test]
    fn given_settings_replace_and_extend_the_defaults() {
        assert_eq!(combine("a = 1\nb = 1\n[t]\nc = 1\n", "a = 2\r\n[t]\r\nb = 2"), "b = 1\na = 2\n[t]\nc = 1\nb = 2\n");
        assert_eq!(combine("[t]\nb = 1\nc = 1\n", "[t]\nb = 2\n[u]\nc = 2"), "[t]\nc = 1\nb = 2\n[u]\nc = 2\n");
        for given in ["", "log = \"debug\"", "[chain]\nleast_length = 2", "[[fetch_host]]\nhost = \"localhost:9\""] {
            assert_eq!(checked(given), Ok(()));
        }
    }

    #[test]
    fn error_names_the_given_file_and_its_line() {
        let error = checked("[[fetch_host]]\nhots = \"a\"").unwrap_err();
        assert!(error.contains("more.toml") && error.contains("line 2,"), "{error}");
        let error = checked("name = \"mine\"").unwrap_err();
        assert!(error.contains("more.toml") && error.contains("duplicate key"), "{error}");
    }
}
