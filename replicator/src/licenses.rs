//! `replicator licenses`: prints the notices that `make licenses` has collected. They are embedded, because the binary
//! is often copied without its package.

use std::io::{self, Write as _};

use clap::{Args, ValueEnum};
use replicator_cli::Failure;

#[derive(Debug, Args)]
pub(crate) struct LicensesArgs {
    /// Print the notices to pass on with a module of this kind. Add those of your own crates and npm packages
    #[arg(long, value_name = "KIND")]
    module: Option<ModuleKind>,
}

/// The kinds of module that `module new` creates.
#[derive(Debug, Clone, Copy, ValueEnum)]
enum ModuleKind {
    /// A service in Rust
    Service,
    /// A service in Rust with tables
    Sql,
    /// A service in TypeScript
    Typescript,
    /// A module of bytes in Rust
    Bytes,
}

pub(crate) fn run(args: &LicensesArgs) -> Result<(), Failure> {
    Ok(io::stdout().write_all(notices(args.module).as_bytes())?)
}

const fn notices(module: Option<ModuleKind>) -> &'static str {
    match module {
        None => include_str!("../package/licenses/generated/all.txt"),
        Some(ModuleKind::Service) => include_str!("../package/licenses/generated/service.txt"),
        Some(ModuleKind::Sql) => include_str!("../package/licenses/generated/sql.txt"),
        Some(ModuleKind::Typescript) => include_str!("../package/licenses/generated/typescript.txt"),
        Some(ModuleKind::Bytes) => include_str!("../package/licenses/generated/bytes.txt"),
    }
}

#[cfg(test)]
mod tests {
    use super::{ModuleKind::*, *};

    #[test]
    fn each_kind_has_the_notices_of_its_parts_and_no_others() {
        // Each kind also contains the parts of those before it.
        let kinds = [
            (Some(Bytes), &["The Rust Project Developers", "the replicator authors"][..]),
            (Some(Service), &["serde_json", "ed25519-dalek"]),
            (Some(Sql), &["SQLite", "wasi-libc"]),
            (Some(Typescript), &["Fabrice Bellard"]),
            (
                None,
                &["Tokio Contributors", "Daan Leijen", "BoringSSL", "swc_ecma_parser", "preact", "Buf Technologies"],
            ),
        ];
        for (at, (kind, _)) in kinds.iter().enumerate() {
            for (first, (_, names)) in kinds.iter().enumerate() {
                for name in *names {
                    assert_eq!(notices(*kind).contains(name), first <= at, "{name} in {kind:?}");
                }
            }
        }
    }
}
