//! A per-user disk cache of compiled modules, shared by all `replicator` processes. Compiling takes seconds, and the
//! nodes of `replicator dev`, their restarts and most developer commands need the same modules.
//!
//! Cached files are run as native code, so only the current user may be able to change the directory and its files.

use std::{
    env,
    ffi::OsString,
    fs::{self, File, TryLockError},
    io::{self, Read as _, Write as _},
    os::unix::fs::{DirBuilderExt as _, MetadataExt as _},
    path::{Path, PathBuf},
    process,
    sync::{LazyLock, Once},
    thread,
    time::{Duration, Instant, SystemTime},
};

use replicator_machine::{CodeLock, CodeStore, Compiler};
use rustix::fs::{AtFlags, Mode, OFlags, open, openat, renameat, unlinkat};

/// Capacity of the cache. Beyond it, the least recently used files are evicted.
const BYTES_MAX: u64 = 256 << 20;
/// Polling interval for the lock of a module that another process is compiling.
const LOCK_POLL: Duration = Duration::from_millis(20);

/// Enables the cache of compiled modules for this process, if its directory is usable. Compilation uses all cores
/// unless `is_node`.
pub fn install(is_node: bool) {
    let (program, perf_map) = (identify_program(), crate::perf_map::create());
    Compiler { is_parallel: !is_node, store: Some(Box::new(UserCache)), program, perf_map }.install();
}

/// Returns a name for the file that this process executes, which changes whenever the file does. None without `/proc`:
/// the program's path may name a newer file already.
fn identify_program() -> Option<String> {
    let file = fs::metadata("/proc/self/exe").ok()?;
    let version = env!("CARGO_PKG_VERSION").replace(|letter: char| !letter.is_ascii_alphanumeric(), "-");
    Some(format!("{version}-{:x}-{:x}-{:x}-{:x}", file.ino(), file.len(), file.ctime(), file.ctime_nsec()))
}

/// The current user's cache directory, opened on first use.
#[derive(Debug)]
struct UserCache;

impl UserCache {
    fn folder() -> Option<&'static CodeCache> {
        static FOLDER: LazyLock<Option<CodeCache>> =
            LazyLock::new(|| open_below(base(|name| env::var_os(name))).inspect_err(warn_once).ok());
        FOLDER.as_ref()
    }
}

/// Opens `base/replicator`, where `base` is the user's cache directory. An I/O error includes the path.
fn open_below(base: Option<PathBuf>) -> io::Result<CodeCache> {
    let path = base.ok_or_else(|| io::Error::other("the user has no home folder"))?.join("replicator");
    CodeCache::open(&path).map_err(|error| io::Error::new(error.kind(), format!("{}: {error}", path.display())))
}

/// Logs the first failure of the cache in this process.
fn warn_once(error: &io::Error) {
    static WARNING: Once = Once::new();
    WARNING.call_once(|| {
        tracing::warn!(
            %error,
            "can't cache compiled modules, so each start compiles them; set XDG_CACHE_HOME to a private folder"
        );
    });
}

// SAFETY: only this user's processes can write into the directory, and `CodeCache::write` is the only function of this
// program that stores code there.
unsafe impl CodeStore for UserCache {
    fn read(&self, key: &str) -> Option<Vec<u8>> {
        Self::folder()?.read(key)
    }

    fn write(&self, key: &str, code: &[u8]) {
        if let Some(Err(error)) = Self::folder().map(|folder| folder.write(key, code)) {
            warn_once(&error);
        }
    }

    fn lock(&self, key: &str, timeout: Duration) -> Option<CodeLock> {
        Some(Box::new(Self::folder()?.lock(key, timeout)?))
    }
}

/// Returns the base directory for caches: systemd's `CACHE_DIRECTORY`, else `XDG_CACHE_HOME`, else `~/.cache`.
fn base(variable: impl Fn(&str) -> Option<OsString>) -> Option<PathBuf> {
    let folder = |name| variable(name).map(PathBuf::from).filter(|folder| folder.is_absolute());
    folder("CACHE_DIRECTORY").or_else(|| folder("XDG_CACHE_HOME")).or_else(|| Some(folder("HOME")?.join(".cache")))
}

/// A handle of the cache directory. Files are opened with `openat`, so nobody can swap the directory after it was
/// checked.
#[derive(Debug)]
struct CodeCache(File);

impl CodeCache {
    /// Opens the cache directory, creating it if necessary.
    ///
    /// # Errors
    /// If the directory isn't private to this user.
    fn open(path: &Path) -> io::Result<Self> {
        fs::DirBuilder::new().recursive(true).mode(0o700).create(path)?;
        let flags = OFlags::RDONLY | OFlags::DIRECTORY | OFlags::NOFOLLOW | OFlags::CLOEXEC;
        let folder = File::from(open(path, flags, Mode::empty())?);
        let found = folder.metadata()?;
        if found.uid() != rustix::process::geteuid().as_raw() || found.mode() & 0o077 != 0 {
            return Err(io::Error::other("other users can change the folder"));
        }
        Ok(Self(folder))
    }

    fn open_file(&self, name: &str, flags: OFlags) -> io::Result<File> {
        Ok(openat(&self.0, name, flags | OFlags::NOFOLLOW | OFlags::CLOEXEC, Mode::RUSR | Mode::WUSR)?.into())
    }

    fn read(&self, name: &str) -> Option<Vec<u8>> {
        let mut file = self.open_file(name, OFlags::RDONLY).ok()?;
        let _ = file.set_modified(SystemTime::now()); // Marks it as recently used.
        let mut content = Vec::new();
        file.read_to_end(&mut content).ok()?;
        Some(content)
    }

    fn write(&self, name: &str, content: &[u8]) -> io::Result<()> {
        let unfinished = format!("{name}.{}", process::id());
        let mut file = self.open_file(&unfinished, OFlags::WRONLY | OFlags::CREATE | OFlags::TRUNC)?;
        let written = file.write_all(content).and_then(|()| Ok(renameat(&self.0, &unfinished, &self.0, name)?));
        if written.is_err() {
            unlinkat(&self.0, &unfinished, AtFlags::empty())?;
        }
        written.and_then(|()| self.evict(BYTES_MAX))
    }

    /// Locks the file `NAME.lock`. Returns None after `timeout`. The kernel releases the lock if this process dies.
    fn lock(&self, name: &str, timeout: Duration) -> Option<LockFile<'_>> {
        let (name, began) = (format!("{name}.lock"), Instant::now());
        let file = self.open_file(&name, OFlags::WRONLY | OFlags::CREATE).ok()?;
        loop {
            match file.try_lock() {
                Ok(()) => return Some(LockFile { cache: self, name, _file: file }),
                Err(TryLockError::WouldBlock) if began.elapsed() < timeout => thread::sleep(LOCK_POLL),
                Err(_) => return None,
            }
        }
    }

    /// Deletes the least recently used files until the total size is at most `bytes_max`.
    fn evict(&self, bytes_max: u64) -> io::Result<()> {
        let mut files = Vec::new();
        for entry in rustix::fs::Dir::read_from(&self.0)? {
            let name = entry?.file_name().to_owned();
            let Ok(file) = openat(&self.0, &name, OFlags::RDONLY | OFlags::NOFOLLOW, Mode::empty()) else { continue };
            let found = File::from(file).metadata()?;
            if found.is_file() {
                files.push((found.modified()?, found.len(), name));
            }
        }
        files.sort();
        let mut bytes = 0;
        for (_, length, name) in files.iter().rev() {
            bytes += length;
            if bytes > bytes_max {
                unlinkat(&self.0, name, AtFlags::empty())?;
            }
        }
        Ok(())
    }
}

/// A held lock file, which is deleted on drop. Waiting processes then find the compiled module in the cache.
#[derive(Debug)]
struct LockFile<'a> {
    cache: &'a CodeCache,
    name: String,
    _file: File,
}

impl Drop for LockFile<'_> {
    fn drop(&mut self) {
        let _ = unlinkat(&self.cache.0, &self.name, AtFlags::empty());
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt as _;

    use super::*;

    #[test]
    fn only_one_process_at_a_time_has_the_lock_of_a_module() {
        let folder = tempfile::tempdir().unwrap();
        let path = folder.path().join("cache");
        let [first, second] = [0, 1].map(|_| CodeCache::open(&path).unwrap());
        let lock = first.lock("module", Duration::ZERO).unwrap();
        assert!(second.lock("module", Duration::ZERO).is_none());
        assert!(second.lock("other", Duration::ZERO).is_some());
        drop(lock);
        assert!(second.lock("module", Duration::ZERO).is_some());
        assert_eq!(fs::read_dir(&path).unwrap().count(), 0);
    }

    #[test]
    fn least_recently_used_modules_are_deleted() {
        let folder = tempfile::tempdir().unwrap();
        let cache = CodeCache::open(&folder.path().join("a/b")).unwrap();
        for (name, age_s) in [("old", 3), ("used", 2), ("new", 1)] {
            cache.write(name, name.as_bytes()).unwrap();
            let file = cache.open_file(name, OFlags::RDONLY).unwrap();
            file.set_modified(SystemTime::now() - Duration::from_secs(age_s)).unwrap();
        }
        assert_eq!(cache.read("old").as_deref(), Some(&b"old"[..]));
        cache.evict(6).unwrap();
        assert_eq!(["old", "used", "new"].map(|name| cache.read(name).is_some()), [true, false, true]);
    }

    #[test]
    fn folder_that_others_can_change_is_not_used() {
        let folder = tempfile::tempdir().unwrap();
        let [private, shared, link] = ["private", "shared", "link"].map(|name| folder.path().join(name));
        assert!(CodeCache::open(&private).is_ok() && CodeCache::open(&shared).is_ok());
        fs::set_permissions(&shared, fs::Permissions::from_mode(0o770)).unwrap();
        assert!(CodeCache::open(&shared).is_err());
        std::os::unix::fs::symlink(&private, &link).unwrap();
        assert!(CodeCache::open(&link).is_err());
    }

    #[test]
    fn error_of_unusable_cache_names_the_folder() {
        let error = open_below(Some("/dev/null".into())).unwrap_err().to_string();
        assert!(error.starts_with("/dev/null/replicator: "), "{error}");
        assert!(open_below(None).is_err());
    }

    #[test]
    fn cache_is_in_the_folder_for_caches() {
        let found = |variables: &[(&str, &str)]| {
            base(|name| variables.iter().find(|(known, _)| *known == name).map(|(_, value)| value.into()))
        };
        assert_eq!(found(&[("HOME", "/home/ann")]), Some("/home/ann/.cache".into()));
        assert_eq!(found(&[("HOME", "/home/ann"), ("XDG_CACHE_HOME", "/c")]), Some("/c".into()));
        assert_eq!(
            found(&[("HOME", "/home/ann"), ("CACHE_DIRECTORY", "/var/cache/replicator")]).unwrap(),
            Path::new("/var/cache/replicator")
        );
        assert_eq!(found(&[("HOME", "")]), None);
    }
}
