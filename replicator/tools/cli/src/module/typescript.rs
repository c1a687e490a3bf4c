//! Services in TypeScript: builds their modules with their pages, and creates new ones.

use std::{fs, path::Path, time::Duration};

use anyhow::{Context as _, anyhow};
use replicator_codegen as codegen;
use replicator_machine::{Halt, precompile};
use replicator_typescript::TYPES_FOLDER;
pub use replicator_typescript::{Builder, Built, MAIN_FILE, Project};
use serde_json::json;

use super::{quoted, web};
use crate::{Failure, Output, interface::Interface, output};

/// The files of a new service.
const TEMPLATE: [(&str, &str); 9] = [
    (MAIN_FILE, include_str!("template/typescript/app.ts.in")),
    ("app.test.ts", include_str!("template/typescript/app.test.ts.in")),
    ("migrations/001_counter.sql", include_str!("template/typescript/001_counter.sql")),
    ("tsconfig.json", include_str!("template/typescript/tsconfig.json.in")),
    ("README.md", include_str!("template/typescript/README.md.in")),
    (".gitignore", include_str!("template/typescript/gitignore")),
    ("web/index.html", include_str!("template/web/index.html.in")),
    ("web/main.js", include_str!("template/web/main.js.in")),
    ("web/style.css", include_str!("template/web/style.css")),
];

/// Builds a service and embeds its web page. Also refreshes the project's generated files, if present: the type
/// declarations and the page's client.
///
/// # Errors
/// If the service doesn't build, or a file can't be read or written.
pub fn build(builder: &mut Builder, project: &Project) -> anyhow::Result<Built> {
    if is_types(&project.folder().join(TYPES_FOLDER)) {
        write_types(builder, project.folder())?;
    }
    let mut built = builder.build(project)?;
    if let Some(page) = &built.web {
        if is_client(&page.join("client")) {
            write_client(&built, page)?;
        }
        let (module, warnings) = web::with_page(&built.module, page, builder)?;
        super::visitors::check_page(&module)?;
        built.module = module;
        built.logs.extend(warnings);
    }
    // Reject a module that nodes would reject. `precompile` is faster than `load::check`, because it caches the
    // TypeScript engine's code.
    match precompile(&built.module) {
        Ok(_) => Ok(built),
        Err(Halt::ModuleRefused(error)) => Err(anyhow!("{}: {error}", built.app)),
        Err(halt) => Err(halt.into()),
    }
}

/// Whether the folder has a generated client in JavaScript.
pub fn is_client(folder: &Path) -> bool {
    ["connection.js", "replicator.d.ts"].iter().all(|file| folder.join(file).is_file())
}

/// Whether the folder has the generated types for editors.
pub fn is_types(folder: &Path) -> bool {
    folder.ends_with(TYPES_FOLDER) && folder.join("replicator.d.ts").is_file()
}

fn write_types(builder: &Builder, folder: &Path) -> anyhow::Result<()> {
    let files: Vec<_> = builder.types()?.into_iter().map(|(name, text)| (name.to_owned(), text)).collect();
    codegen::write(&folder.join(TYPES_FOLDER), &files)
}

/// Writes the page's client, and returns the name of its class.
fn write_client(built: &Built, page: &Path) -> anyhow::Result<String> {
    let interface = Interface::of(&built.module)?.context("the engine describes every service")?;
    codegen::write(&page.join("client"), &codegen::of_page(&interface))?;
    Ok(codegen::service_name(&interface))
}

/// Fills the empty folder of `replicator module new --typescript`. Removes it if that fails.
pub(super) fn create(folder: &Path, name: &str, output: Output) -> Result<(), Failure> {
    if let Err(error) = fill(folder, name) {
        let _ = fs::remove_dir_all(folder);
        return Err(error.into());
    }
    let next = [format!("cd {}", quoted(folder)), "replicator dev".to_owned(), "replicator test".to_owned()];
    let json = json!({ "name": name, "folder": folder.display().to_string(), "sdk": null, "next": next });
    output::print(output.output, json, || {
        let [enter, develop, test] = next;
        format!(
            "made {}: a service that counts, with its table, its web page and its tests

  {enter}
  {develop}    # runs it on three nodes, and its newest version whenever you save
  {test}

The service is {MAIN_FILE}.",
            folder.display()
        )
    })
}

fn fill(folder: &Path, name: &str) -> anyhow::Result<()> {
    let write_template = |class: &str| {
        let filled = |text: &str| text.replace("{name}", name).replace("{Service}", class);
        codegen::write(folder, &TEMPLATE.map(|(file, text)| (file.to_owned(), filled(text))))
    };
    write_template("")?;
    let spinner = output::bar("compiling the TypeScript engine, once on this computer", 0, "{prefix} {spinner}");
    spinner.enable_steady_tick(Duration::from_millis(100));
    let mut builder = Builder::new()?;
    write_types(&builder, folder)?;
    // Only the built service knows its interface, and so the client that the page imports.
    let built = builder.build(&Project::open(folder)?)?;
    write_template(&write_client(&built, &folder.join("web"))?)
}
