//! A small disk for one node, which tests can fill completely. It is a tmpfs, which only root can mount.

use std::{
    ffi::CString,
    fs, io,
    path::{Path, PathBuf},
};

use replicator_cluster::NodeProcess;
use rustix::{
    fs::{FallocateFlags, fallocate, statvfs},
    io::Errno,
    mount::{MountFlags, UnmountFlags, mount, mount_remount, unmount},
};

/// Name of the file that fills the disk.
const FILLER: &str = "filler";
const FLAGS: MountFlags = MountFlags::NOSUID.union(MountFlags::NODEV);

/// A mounted tmpfs. Dropping it unmounts it and discards its contents, even if files are still open.
#[derive(Debug)]
pub struct SmallDisk {
    path: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs of size `bytes` beside the data directory of `node`, and symlinks that directory into it. The
    /// data directory must not exist yet.
    pub fn mount_for(node: &NodeProcess, bytes: u64) -> io::Result<Self> {
        let disk = Self::mount(node.data_dir.with_file_name(format!("disk-of-{}", node.name)), bytes)?;
        let folder = disk.path().join("data");
        fs::create_dir(&folder)?;
        std::os::unix::fs::symlink(folder, &node.data_dir)?;
        Ok(disk)
    }

    /// Creates the directory `path`, and mounts a tmpfs of size `bytes` on it.
    pub fn mount(path: PathBuf, bytes: u64) -> io::Result<Self> {
        fs::create_dir(&path)?;
        let options = CString::new(format!("size={bytes},mode=0700"))?;
        if let Err(refused) = mount("tmpfs", &path, "tmpfs", FLAGS, &*options) {
            fs::remove_dir(&path)?;
            return Err(refused.into());
        }
        Ok(Self { path })
    }

    pub fn path(&self) -> &Path {
        &self.path
    }

    pub fn resize(&self, bytes: u64) -> io::Result<()> {
        let options = CString::new(format!("size={bytes}"))?;
        Ok(mount_remount(&self.path, FLAGS, &*options)?)
    }

    fn free_bytes(&self) -> io::Result<u64> {
        let told = statvfs(&self.path)?;
        Ok(told.f_bavail.saturating_mul(told.f_frsize))
    }

    /// Grows a filler file until only `but` bytes are free. Space that is freed after this call stays free.
    pub fn fill(&self, but: u64) -> io::Result<()> {
        let filler = fs::OpenOptions::new().create(true).append(true).open(self.path.join(FILLER))?;
        loop {
            let more = self.free_bytes()?.saturating_sub(but);
            if more == 0 {
                return Ok(());
            }
            match fallocate(&filler, FallocateFlags::empty(), filler.metadata()?.len(), more) {
                Ok(()) | Err(Errno::NOSPC) => {} // On ENOSPC another writer took space: measure again.
                Err(error) => return Err(error.into()),
            }
        }
    }

    /// Deletes the filler file that [`SmallDisk::fill`] created.
    pub fn free(&self) -> io::Result<()> {
        fs::remove_file(self.path.join(FILLER))
    }

    /// Unmounts the tmpfs, and leaves a copy of its contents at the mount point for debugging. All writers must have
    /// stopped. The tmpfs is unmounted even if the copy fails.
    pub fn keep(self) -> io::Result<()> {
        let (path, kept) = (self.path.clone(), self.path.with_extension("kept"));
        let _ = self.free(); // The filler file may not exist.
        copy_folder(&path, &kept)?;
        drop(self);
        fs::remove_dir(&path)?;
        fs::rename(&kept, &path)
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        if let Err(error) = unmount(&self.path, UnmountFlags::DETACH) {
            eprintln!("can't unmount {}: {error}; try: umount -l {}", self.path.display(), self.path.display());
        }
    }
}

/// Recursively copies a directory, which must not change meanwhile. `to` must not exist.
pub fn copy_folder(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let (from, to) = (entry.path(), to.join(entry.file_name()));
        if entry.file_type()?.is_dir() { copy_folder(&from, &to)? } else { fs::copy(&from, &to).map(drop)? }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::io::Write as _;

    use super::*;

    fn disk(within: &Path) -> SmallDisk {
        SmallDisk::mount(within.join("disk"), 16 << 20).unwrap()
    }

    fn is_mounted(within: &Path) -> bool {
        let mounts = fs::read_to_string("/proc/self/mounts").unwrap();
        mounts.contains(&*within.canonicalize().unwrap().to_string_lossy())
    }

    #[test]
    #[ignore = "needs root: make test-all"]
    fn full_disk_refuses_writes_until_freed_and_keeps_its_content() {
        let folder = tempfile::tempdir().unwrap();
        let disk = disk(folder.path());
        let data = disk.path().join("data");
        fs::create_dir(&data).unwrap();
        let mut file = fs::File::create(data.join("log")).unwrap();
        file.write_all(&[7; 5_000]).unwrap();
        disk.fill(0).unwrap();
        file.write_all(&[7; 3_192]).unwrap(); // The rest of an allocated page.
        assert_eq!(file.write_all(&[7]).unwrap_err().kind(), io::ErrorKind::StorageFull);
        file.set_len(0).unwrap();
        disk.fill(0).unwrap();
        assert_eq!(file.write_all(&[7]).unwrap_err().kind(), io::ErrorKind::StorageFull, "what was freed is taken");
        disk.free().unwrap();
        file.write_all(&[8; 9_000]).unwrap();
        disk.fill(1 << 20).unwrap();
        assert_eq!(disk.free_bytes().unwrap(), 1 << 20);
        disk.keep().unwrap();
        assert!(fs::read(data.join("log")).unwrap().ends_with(&[8; 9_000]));
        assert_eq!(fs::read_dir(folder.path().join("disk")).unwrap().count(), 1, "the filler is not kept");
        assert!(!is_mounted(folder.path()));
    }

    #[test]
    #[ignore = "needs root: make test-all"]
    fn dropped_disk_is_unmounted() {
        let folder = tempfile::tempdir().unwrap();
        let disk = disk(folder.path());
        assert!(is_mounted(folder.path()));
        drop(disk);
        assert!(!is_mounted(folder.path()));
    }
}
