//! `replicator module new`: creates a crate for a new module.
//!
//! The SDK isn't on crates.io. This program contains its source, and copies it to the new folder, so that the crate
//! builds anywhere without a network. In a checkout of the repository, use `--sdk`.

use std::{
    fs, io,
    path::{Path, PathBuf},
};

use anyhow::Context as _;
use clap::Args;
use include_dir::{Dir, include_dir};
use replicator_codegen::{self as codegen, rust::KEYWORDS};
use replicator_terminal::read_text;
use serde_json::json;

use super::quoted;
use crate::{Failure, Output, interface::Interface};

#[derive(Debug, Args)]
#[command(after_help = "Example:
  replicator module new my-app
  cd my-app
  cargo test
  cargo build --release --target wasm32-unknown-unknown
  replicator demo --module target/wasm32-unknown-unknown/release/my_app.wasm")]
pub struct NewArgs {
    /// The folder to create. Its last part becomes the name of the crate and the application: a letter, then a-z, 0-9,
    /// - and _
    #[arg(value_name = "FOLDER")]
    folder: PathBuf,
    /// Create a module for requests of raw bytes, based only on the trait StateMachine. It has no other dependencies,
    /// so it builds without a registry
    #[arg(long)]
    bytes: bool,
    /// Create a service that keeps its state in SQL tables
    #[arg(long, conflicts_with = "bytes")]
    sql: bool,
    /// Use the SDK in this folder, such as statemachine/sdk of a checkout. Default: copy the SDK to the new folder
    #[arg(long, value_name = "DIR")]
    sdk: Option<PathBuf>,
    /// Create a service in TypeScript, which needs neither Rust nor Node.js
    #[arg(long, conflicts_with_all = ["bytes", "sdk", "sql"])]
    typescript: bool,
    #[command(flatten)]
    output: Output,
}

const NAME_BYTES_MAX: usize = 64;
/// Names that cargo doesn't accept for a package, or that conflict with another crate.
const TAKEN: [&str; 10] =
    ["test", "core", "std", "alloc", "proc_macro", "proc-macro", "statemachine", "service", "build", "deps"];

const LICENSES: [(&str, &str); 2] = [
    ("LICENSE-APACHE", include_str!("../../../../../LICENSE-APACHE")),
    ("LICENSE-MIT", include_str!("../../../../../LICENSE-MIT")),
];

/// A project template of `module new`.
struct Template {
    /// What the module does, for the command's output.
    about: &'static str,
    /// The path and content of each file that is specific to this template.
    files: &'static [(&'static str, &'static str)],
    /// The interface, from which the page's client is generated. None if the module is no service.
    interface: Option<&'static str>,
    has_tables: bool,
}

const SERVICE: Template = Template {
    about: "a service that counts",
    files: &[
        ("README.md", include_str!("template/README.md.in")),
        ("src/lib.rs", include_str!("template/lib.rs.in")),
        ("web/index.html", include_str!("template/web/index.html.in")),
        ("web/main.js", include_str!("template/web/main.js.in")),
        ("web/style.css", include_str!("template/web/style.css")),
    ],
    interface: Some(include_str!("template/interface.json.in")),
    has_tables: false,
};

const SQL: Template = Template {
    about: "a service that keeps notes in a table",
    files: &[
        ("README.md", include_str!("template/sql/README.md.in")),
        ("build.rs", include_str!("template/sql/build.rs.in")),
        ("migrations/001_notes.sql", include_str!("template/sql/001_notes.sql")),
        ("src/lib.rs", include_str!("template/sql/lib.rs.in")),
        ("web/index.html", include_str!("template/sql/index.html.in")),
        ("web/main.js", include_str!("template/sql/main.js.in")),
        ("web/style.css", include_str!("template/sql/style.css")),
    ],
    interface: Some(include_str!("template/sql/interface.json.in")),
    has_tables: true,
};

const BYTES: Template = Template {
    files: &[("README.md", include_str!("template/bytes.md.in")), ("src/lib.rs", include_str!("template/bytes.rs.in"))],
    interface: None,
    ..SERVICE
};

/// The files of the crate `service` that only services with tables need: SQLite for wasm, and the script that links it.
static SQLITE: [(&str, &[u8]); 3] = [
    ("build.rs", include_bytes!("../../../../../statemachine/service/build.rs")),
    ("generated/libsqlite3.a", include_bytes!("../../../../../statemachine/service/generated/libsqlite3.a")),
    ("generated/NOTICE", include_bytes!("../../../../../statemachine/service/generated/NOTICE")),
];

/// The crates of the SDK: the folder, the manifest and the source of each.
static SDK: [(&str, &str, Dir<'_>); 4] = [
    (
        "",
        include_str!("../../../../../statemachine/sdk/Cargo.toml"),
        include_dir!("$CARGO_MANIFEST_DIR/../../../statemachine/sdk/src"),
    ),
    (
        "service",
        include_str!("../../../../../statemachine/service/Cargo.toml"),
        include_dir!("$CARGO_MANIFEST_DIR/../../../statemachine/service/src"),
    ),
    (
        "service/macros",
        include_str!("../../../../../statemachine/service/macros/Cargo.toml"),
        include_dir!("$CARGO_MANIFEST_DIR/../../../statemachine/service/macros/src"),
    ),
    (
        "wire",
        include_str!("../../../../../statemachine/wire/Cargo.toml"),
        include_dir!("$CARGO_MANIFEST_DIR/../../../statemachine/wire/src"),
    ),
];

pub(super) fn run(args: NewArgs) -> Result<(), Failure> {
    let NewArgs { folder, bytes, sql, sdk, typescript, output } = args;
    let name = name(&folder).map_err(Failure::Usage)?;
    let sdk = sdk.map(|sdk| checked_sdk(&sdk)).transpose()?;
    let made = fs::create_dir(&folder);
    if made.as_ref().is_err_and(|error| error.kind() == io::ErrorKind::AlreadyExists) {
        let told = format!("{} is there already; choose another name, or remove it first", folder.display());
        return Err(Failure::Usage(told));
    }
    made.with_context(|| format!("can't make {}", folder.display()))?;
    if typescript {
        return super::typescript::create(&folder, &name, output);
    }
    let wasm = format!("target/wasm32-unknown-unknown/release/{}.wasm", name.replace('-', "_"));
    let template = match (bytes, sql) {
        (true, _) => BYTES,
        (_, true) => SQL,
        _ => SERVICE,
    };
    if let Err(error) = fill(&folder, &name, &wasm, sdk.as_deref(), &template) {
        // This command has created the folder, and an incomplete crate is useless.
        let _ = fs::remove_dir_all(&folder);
        return Err(error.into());
    }
    let next = [
        format!("cd {}", quoted(&folder)),
        "cargo test".to_owned(),
        "cargo build --release --target wasm32-unknown-unknown".to_owned(),
        format!("replicator demo --module {wasm}"),
    ];
    let shown = |path: &PathBuf| path.display().to_string(); // Paths may contain invalid UTF-8, which JSON can't.
    let json = json!({ "name": name, "folder": shown(&folder), "sdk": sdk.as_ref().map(shown), "next": next });
    crate::output::print(output.output, json, || {
        let [enter, test, ..] = next;
        format!(
            "made {}: {}, with {}

  {enter}
  replicator dev    # runs it on three nodes, and its newest version whenever you save
  {test}

The service is src/lib.rs. To build it, Rust's target for wasm is needed: rustup target add wasm32-unknown-unknown",
            folder.display(),
            template.about,
            match (bytes, sdk.is_some()) {
                (true, true) => "its tests",
                (true, false) => "its tests and a copy of the SDK",
                (false, true) => "its web page and its tests",
                (false, false) => "its web page, its tests and a copy of the SDK",
            },
        )
    })
}

/// Derives the crate's name from the folder.
fn name(folder: &Path) -> Result<String, String> {
    let name = folder.file_name().and_then(|name| name.to_str()).unwrap_or_default();
    let good = |c: char| c.is_ascii_lowercase() || c.is_ascii_digit() || matches!(c, '-' | '_');
    if !name.starts_with(|c: char| c.is_ascii_lowercase()) || !name.chars().all(good) || name.len() > NAME_BYTES_MAX {
        let shown = if name.is_empty() { folder.display().to_string() } else { name.to_owned() };
        return Err(format!(
            "{shown:?} can't name a module; use a letter, then letters, digits, - and _, all lower case, as in my-app"
        ));
    }
    if TAKEN.contains(&name) || KEYWORDS.contains(&name) {
        return Err(format!("{name} means something to Rust or cargo already; choose another name, as my-{name}"));
    }
    Ok(name.to_owned())
}

/// Returns the absolute path of an existing SDK.
fn checked_sdk(sdk: &Path) -> Result<PathBuf, Failure> {
    let manifest = read_text(&sdk.join("Cargo.toml")).unwrap_or_default();
    let manifest: toml::Table = manifest.parse().unwrap_or_default();
    let package = manifest.get("package").and_then(|package| package.get("name")).and_then(toml::Value::as_str);
    if package != Some("statemachine") {
        return Err(Failure::Usage(format!(
            "{} is not the SDK; give its folder, statemachine/sdk in a checkout, or leave out --sdk to get a copy",
            sdk.display()
        )));
    }
    Ok(sdk.canonicalize().with_context(|| format!("can't find {}", sdk.display()))?)
}

fn fill(folder: &Path, name: &str, wasm: &str, sdk: Option<&Path>, template: &Template) -> anyhow::Result<()> {
    // A JSON string is also a valid TOML string.
    let path = |path: &Path| serde_json::Value::from(path.display().to_string()).to_string();
    let bytes = template.interface.is_none();
    let dependencies = match bytes {
        true => format!(
            "statemachine = {{ path = {}, features = [\"allocator\"] }}",
            path(sdk.unwrap_or(Path::new("statemachine")))
        ),
        false => {
            let service = sdk.map_or_else(|| "statemachine/service".into(), |sdk| sdk.with_file_name("service"));
            let (path, sql) = (path(&service), if template.has_tables { ", \"sql\"" } else { "" });
            format!(
                "service = {{ path = {path}, features = [\"allocator\"{sql}] }}\nserde = {{ version = \"1\", features = [\"derive\"] }}\nschemars = \"1\"\nlog = \"0.4\""
            )
        }
    };
    let interface =
        template.interface.map(|text| Interface::read(&text.replace("{name}", name))).transpose()?.flatten();
    let service = interface.as_ref().map(codegen::service_name).unwrap_or_default();
    let filled = |text: &str| {
        let text = text.replace("{name}", name).replace("{Service}", &service);
        let logging = if bytes { "`statemachine::log`" } else { "`log::info!` and the other macros of that crate" };
        text.replace("{logging}", logging).replace("{wasm}", wasm).replace("{dependencies}", &dependencies)
    };
    template.files.iter().try_for_each(|(file, text)| write(&folder.join(file), filled(text)))?;
    write(&folder.join("Cargo.toml"), filled(include_str!("template/Cargo.toml.in")))?;
    write(&folder.join("clippy.toml"), include_str!("../../../../../statemachine/examples/clippy.toml"))?;
    write(&folder.join(".gitignore"), include_str!("template/gitignore"))?;
    if let Some(interface) = &interface {
        codegen::write(&folder.join("web/client"), &codegen::of_page(interface))?;
        write(&folder.join("vite.config.mjs"), include_str!("template/vite.config.mjs"))?;
    }
    if sdk.is_some() {
        return Ok(());
    }
    for (place, manifest, source) in SDK.iter().take(if bytes { 1 } else { SDK.len() }) {
        let copy = folder.join("statemachine").join(place);
        fs::create_dir_all(copy.join("src"))?;
        write(&copy.join("Cargo.toml"), make_standalone(manifest))?;
        source.extract(copy.join("src")).with_context(|| format!("can't write into {}", copy.display()))?;
    }
    for (file, content) in SQLITE.iter().filter(|_| template.has_tables) {
        write(&folder.join("statemachine/service").join(file), content)?;
    }
    LICENSES.iter().try_for_each(|(file, text)| write(&folder.join("statemachine").join(file), text))
}

/// Converts the Cargo manifest of an SDK crate, so that it works outside of this workspace.
fn make_standalone(manifest: &str) -> String {
    let (ours, _) = manifest.split_once("[dev-dependencies]").unwrap_or((manifest, ""));
    let own = format!("version = \"{}\"\nedition = \"2024\"\nrust-version = \"1.100\"", env!("CARGO_PKG_VERSION"));
    let about = format!(
        "# A copy of the SDK of replicator {}. To take a newer one, replace the whole folder by that of a new module.\n",
        env!("CARGO_PKG_VERSION")
    );
    [
        ("[lints]\nworkspace = true\n", ""),
        ("version.workspace = true\nedition.workspace = true\nrust-version.workspace = true", &own),
        ("license.workspace = true", "license = \"MIT OR Apache-2.0\""),
        ("publish.workspace = true", "publish = false"),
        ("\"../sdk\"", "\"..\""),
    ]
    .iter()
    .fold(about + ours, |text, (ours, theirs)| text.replace(ours, theirs))
}

fn write(path: &Path, content: impl AsRef<[u8]>) -> anyhow::Result<()> {
    let written = path.parent().map_or(Ok(()), fs::create_dir_all).and_then(|()| fs::write(path, content));
    written.with_context(|| format!("can't write {}", path.display()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn sdk_copy_does_not_refer_to_the_workspace() {
        for (place, manifest, _) in &SDK {
            let alone = make_standalone(manifest);
            assert!(!alone.contains("workspace"), "{place}: {alone}");
            let manifest: toml::Table = alone.parse().unwrap();
            assert!(!place.is_empty() || !manifest.contains_key("dependencies"), "a module of bytes needs no registry");
        }
    }

    #[test]
    fn names_valid_for_cargo_and_the_cluster_are_accepted() {
        for good in ["my-app", "/tmp/a", "a1_b-c", &"x".repeat(64)] {
            assert!(name(Path::new(good)).is_ok(), "{good}");
        }
        for bad in ["", ".", "..", "/", "1a", "-a", "My-App", "a.b", "a b", "ä", "a/..", &"x".repeat(65)] {
            assert!(name(Path::new(bad)).unwrap_err().contains("can't name a module"), "{bad:?}");
        }
        for taken in ["test", "self", "async", "statemachine", "proc-macro"] {
            assert!(name(Path::new(taken)).unwrap_err().contains("means something"), "{taken}");
        }
    }

    #[test]
    fn folder_without_an_sdk_is_refused() {
        let folder = tempfile::tempdir().unwrap();
        fs::write(folder.path().join("Cargo.toml"), "[package]\nname = \"another\"").unwrap();
        for path in [folder.path(), Path::new("/nowhere")] {
            let refused = checked_sdk(path);
            assert!(matches!(refused, Err(Failure::Usage(told)) if told.contains("leave out --sdk")));
        }
    }
}
