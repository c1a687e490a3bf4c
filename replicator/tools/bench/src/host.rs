//! Describes the computer on which a measurement runs.

use std::{fs, path::Path};

use serde_json::{Value, json};

/// File systems on which `fdatasync` may not reach a disk.
const MEMORY_FILE_SYSTEMS: [&str; 3] = ["tmpfs", "ramfs", "overlay"];

/// The host's CPU and kernel, and the file system of the nodes' data directories.
#[derive(Debug, Clone)]
pub struct HostInfo {
    cpu: String,
    cores: usize,
    kernel: String,
    /// File system type of the nodes' data directories. `None` if it is unknown, as for a remote cluster.
    file_system: Option<String>,
}

impl HostInfo {
    /// Describes this machine, and the file system of `data`.
    pub fn here(data: Option<&Path>) -> Self {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let cpuinfo = read("/proc/cpuinfo");
        let model = cpuinfo.lines().find_map(|line| line.strip_prefix("model name")?.split_once(": ").map(|(_, m)| m));
        Self {
            cpu: model.unwrap_or("unknown CPU").trim().to_owned(),
            cores: std::thread::available_parallelism().map_or(0, usize::from),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            file_system: data.and_then(|data| file_system(&read("/proc/self/mountinfo"), data)),
        }
    }

    /// Returns warnings about conditions that distort benchmarks: a debug build, or data on an in-memory file system.
    pub fn warnings(&self) -> Vec<String> {
        let unoptimised =
            "this program is unoptimised, so its figures say little; measure with the one that `make` builds";
        let in_memory = self.file_system.as_deref().filter(|name| MEMORY_FILE_SYSTEMS.contains(name)).map(|name| {
            format!("the nodes' data directories are on {name}, where fdatasync may reach no disk; give --data-dir a directory on a disk")
        });
        cfg!(debug_assertions).then(|| unoptimised.to_owned()).into_iter().chain(in_memory).collect()
    }

    pub fn json(&self) -> Value {
        json!({ "cpu": self.cpu, "cores": self.cores, "kernel": self.kernel, "file_system": self.file_system })
    }
}

impl std::fmt::Display for HostInfo {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}, {} cores, Linux {}", self.cpu, self.cores, self.kernel)?;
        self.file_system.as_ref().map_or(Ok(()), |name| write!(f, ", data on {name}"))
    }
}

/// The type of the file system that contains `path`, which must be absolute.
fn file_system(mountinfo: &str, path: &Path) -> Option<String> {
    let mounts = mountinfo.lines().filter_map(|line| {
        // /proc/self/mountinfo: ID PARENT MAJOR:MINOR ROOT MOUNT-POINT OPTIONS … - TYPE SOURCE …
        let (place, kind) = line.split_once(" - ")?;
        Some((place.split(' ').nth(4)?, kind.split(' ').next()?))
    });
    let above = mounts.filter(|(place, _)| path.starts_with(place));
    above.max_by_key(|(place, _)| place.len()).map(|(_, kind)| kind.to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_mount_determines_the_file_system() {
        let mounts = "22 1 254:0 / / rw - ext4 /dev/vda rw\n30 22 0:26 / /tmp rw shared:5 - tmpfs tmpfs rw\n";
        assert_eq!(file_system(mounts, Path::new("/tmp/x")).as_deref(), Some("tmpfs"));
        assert_eq!(file_system(mounts, Path::new("/tmpfolder")).as_deref(), Some("ext4"));
    }
}
