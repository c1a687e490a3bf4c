//! Starts nodes under a seccomp filter that forbids userfaultfd, as Docker does.

use std::{collections::BTreeMap, env::consts::ARCH, thread};

use anyhow::{Result, anyhow};
use seccompiler::{BpfProgram, SeccompAction, SeccompFilter};

/// Calls `start` on a thread that may not call userfaultfd, as with Docker's default seccomp profile. Processes that it
/// starts inherit the restriction.
pub fn without_userfaultfd(start: impl FnOnce() -> Result<()> + Send) -> Result<()> {
    let calls = BTreeMap::from([(libc::SYS_userfaultfd, Vec::new())]);
    let refusal = SeccompAction::Errno(libc::EPERM.cast_unsigned());
    let filter: BpfProgram = SeccompFilter::new(calls, SeccompAction::Allow, refusal, ARCH.try_into()?)?.try_into()?;
    thread::scope(|scope| {
        let restricted = scope.spawn(|| {
            seccompiler::apply_filter(&filter)?;
            start()
        });
        restricted.join().map_err(|_| anyhow!("the start has panicked"))?
    })
}
