//! The program, the settings and the disk usage of the nodes that the laboratory starts.

use std::{
    env, fs,
    num::NonZeroU64,
    os::unix::fs::MetadataExt as _,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, ensure};

/// Returns the path of the `replicator` in the directory of this program, which Cargo builds with the same profile.
pub(crate) fn replicator_program() -> anyhow::Result<PathBuf> {
    let program = env::current_exe().context("can't tell where this program is")?.with_file_name("replicator");
    ensure!(program.is_file(), "there is no {} to run the nodes; `make laboratory` builds it", program.display());
    Ok(program)
}

/// Returns the `[images]` settings: the log bytes between two images (at least 64 KiB), and the rate limit for sending
/// images to peers.
pub(crate) fn image_settings(log_bytes: u64, transfer_bytes_per_sec: Option<NonZeroU64>) -> String {
    let rate = transfer_bytes_per_sec.map(|rate| format!("transfer_bytes_per_sec = {rate}\n"));
    format!("\n[images]\nlog_bytes = {log_bytes}\n{}", rate.unwrap_or_default())
}

/// Returns the disk space used by the files in a folder. Files that appear or disappear meanwhile may or may not be
/// counted.
pub(crate) fn used_bytes(folder: &Path) -> u64 {
    let Ok(entries) = fs::read_dir(folder) else { return 0 };
    let used = |entry: fs::DirEntry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => used_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512, // st_blocks always counts units of 512 bytes
        Err(_) => 0,
    };
    entries.filter_map(Result::ok).map(used).sum()
}

#[cfg(test)]
mod tests {
    use replicator_dev::{cluster_layout::ClusterLayout, local_cluster::prepare_program};
    use replicator_node::config::{NodeConfig, NodeFlags};

    use super::*;

    #[test]
    fn generated_node_configuration_is_valid() {
        let folder = tempfile::tempdir().unwrap();
        let (layout, settings) = (ClusterLayout::majority(3), image_settings(65_536, NonZeroU64::new(7)));
        let cluster = prepare_program(Path::new("replicator"), &layout, &settings, folder.path()).unwrap();
        let flags = NodeFlags { config: Some(cluster[1].config.clone()), ..NodeFlags::default() };
        let config = NodeConfig::load(&flags, false).unwrap();
        assert_eq!(config.images.log_bytes, 65_536);
        assert_eq!(config.data_dir, cluster[1].data_dir);
    }

    #[test]
    fn missing_replicator_is_an_error_that_says_how_to_build_it() {
        // Cargo puts this test's executable into a folder `out`, which has no file `replicator`.
        let error = replicator_program().unwrap_err().to_string();
        assert!(error.contains("out/replicator") && error.contains("make laboratory"), "{error}");
    }

    #[test]
    fn used_space_is_the_sum_of_all_files() {
        let folder = tempfile::tempdir().unwrap();
        fs::create_dir(folder.path().join("log")).unwrap();
        fs::write(folder.path().join("log/0.seg"), vec![1; 1 << 20]).unwrap();
        assert!(used_bytes(folder.path()) >= 1 << 20);
        assert_eq!(used_bytes(&folder.path().join("missing")), 0);
    }
}
