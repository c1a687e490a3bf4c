//! Tests how memory limits are read, with plain files in place of Linux's control groups.

use std::fs;

use super::*;

fn write(dir: &Path, files: &[(&str, &str)]) {
    fs::create_dir_all(dir).unwrap();
    files.iter().for_each(|(name, text)| fs::write(dir.join(name), text).unwrap());
}

#[test]
fn parent_cgroups_limit_memory_in_both_versions() {
    let root = std::env::temp_dir().join(format!("replicator-room-{}", std::process::id()));
    let second = [("memory.max", "1000000\n"), ("memory.current", "700000\n")];
    write(&root.join("pods/one"), &second);
    write(&root.join("pods/one"), &[("memory.stat", "anon 5\ninactive_file 100000\nactive_file 50000\n")]);
    write(&root.join("pods"), &[("memory.max", "max\n"), ("memory.current", "9\n")]);
    let first = [("memory.limit_in_bytes", "9223372036854771712\n"), ("memory.usage_in_bytes", "5\n")];
    write(&root.join("memory"), &first);
    let rooms = |named: &str| {
        ControlGroup::find_all(named, &root).iter().filter_map(ControlGroup::allowance).collect::<Vec<_>>()
    };
    assert_eq!(rooms("4:memory:/host/path\n1:cpu:/\n0::/pods/one\n"), [Allowance::of_group(1_000_000, 450_000)]);
    write(&root.join("memory"), &[("memory.limit_in_bytes", "2000000\n")]);
    assert_eq!(rooms("4:cpu,memory:/host/path\n"), [Allowance::of_group(2_000_000, 1_999_995)]);
    assert_eq!(rooms("nonsense\n0::/elsewhere\n"), []);
    fs::remove_dir_all(root).unwrap();
}

#[test]
fn reserved_memory_is_never_granted() {
    assert_eq!([1_000, 100, 0].map(|left| Allowance::of_group(1_600, left).free), [900, 0, -100]);
    let words = Allowance::of_group(512 << 20, 33 << 20).shortage().to_string();
    assert!(words.contains("512 MiB") && words.contains("33 MiB"), "{words}");
}

#[test]
fn installed_memory_is_read_in_bytes() {
    let computer = Allowance::of_computer("MemTotal:        2000 kB\nMemAvailable:   1 kB\nSwapFree: 2 kB\n");
    assert_eq!((computer.size, computer.free + RESERVED_BYTES), (2_048_000, 3_072));
    assert_eq!(Allowance::of_computer("MemFree:   1 kB\n").size, UNLIMITED as i64);
}
