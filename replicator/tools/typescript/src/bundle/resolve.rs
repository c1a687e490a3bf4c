//! Finds the file that an import means, by the rules of bundlers for browsers.

use std::path::{Path, PathBuf};

use anyhow::{Result, bail};

use super::package::{Package, Replacement};

/// What is appended to a path that names no file, in this order.
const EXTENSIONS: [&str; 6] = ["ts", "mts", "js", "mjs", "cjs", "json"];
/// The TypeScript file that an import of JavaScript means, if it exists.
const SOURCE_EXTENSIONS: [(&str, &str); 3] = [("js", "ts"), ("mjs", "mts"), ("cjs", "cts")];

/// Modules of Node.js, with what a service uses instead.
const NODE_MODULES: [(&[&str], &str); 7] = [
    (&["fs", "sqlite"], "keep data in tables, and import a .json file for constants"),
    (&["http", "https", "http2", "net", "tls", "dgram", "dns"], "use cx.fetch for requests to other servers"),
    (&["crypto"], "use the global crypto.randomUUID or crypto.getRandomValues, or a package such as @noble/hashes"),
    (&["timers"], "use a timer of the service"),
    (&["buffer", "string_decoder", "url", "querystring"], "use the globals Uint8Array, TextEncoder and URL"),
    (&["test", "assert"], "import { test, expect } from \"replicator/test\""),
    (
        &[
            "async_hooks",
            "child_process",
            "cluster",
            "events",
            "module",
            "os",
            "path",
            "perf_hooks",
            "process",
            "readline",
            "stream",
            "tty",
            "util",
            "v8",
            "vm",
            "worker_threads",
            "zlib",
        ],
        FOR_BROWSERS,
    ),
];
const FOR_BROWSERS: &str = "use a package that also runs in browsers";

/// How a file asks for another one. A package may have different files for each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Syntax {
    Import,
    Require,
}

/// Returns the real path of the file that `specifier` means in the file `importer`. None if the importer's package says
/// that browsers get an empty module for it.
///
/// # Errors
/// If there is no such file. The message says what to do.
pub(super) fn resolve(specifier: &str, importer: &Path, syntax: Syntax) -> Result<Option<PathBuf>> {
    let folder = importer.parent().unwrap_or(importer);
    let package = Package::around(folder)?;
    let file = match package.as_ref().and_then(|package| package.replace_module(specifier)) {
        Some(Replacement::Empty) => return Ok(None),
        Some(Replacement::Other { specifier, folder }) => find(specifier, folder, None, syntax)?,
        None => find(specifier, folder, package.as_ref(), syntax)?,
    };
    let package = Package::around(file.parent().unwrap_or(&file))?;
    match package.as_ref().and_then(|package| package.replace_file(&file)) {
        Some(Replacement::Empty) => Ok(None),
        Some(Replacement::Other { specifier, folder }) => find(specifier, folder, None, syntax).map(Some),
        None => Ok(Some(file)),
    }
}

fn find(specifier: &str, folder: &Path, package: Option<&Package>, syntax: Syntax) -> Result<PathBuf> {
    let first = specifier.split('/').next().unwrap_or_default();
    let file = if matches!(first, "." | ".." | "") {
        match find_file_or_folder(&folder.join(specifier), syntax)? {
            Some(file) => file,
            None => bail!("there is no file {specifier}; correct the path, which begins at the importing file"),
        }
    } else if specifier.starts_with('#') {
        let Some((package, target)) = package.and_then(|package| Some((package, package.import(specifier, syntax)?)))
        else {
            bail!("{specifier} isn't among the \"imports\" of package.json; add it there, or write a path");
        };
        return find(&target, &package.folder, None, syntax);
    } else {
        find_in_packages(specifier, folder, syntax)?
    };
    Ok(file.canonicalize()?)
}

fn find_in_packages(specifier: &str, folder: &Path, syntax: Syntax) -> Result<PathBuf> {
    let slash = specifier.match_indices('/').nth(usize::from(specifier.starts_with('@')));
    let (name, inner) = specifier.split_at(slash.map_or(specifier.len(), |(at, _)| at));
    let mut places = folder.ancestors().map(|above| above.join("node_modules").join(name));
    let Some(place) = places.find(|place| place.is_dir()) else {
        let bare = name.strip_prefix("node:");
        let known = NODE_MODULES.iter().find(|(names, _)| names.contains(&bare.unwrap_or(name)));
        if let Some(advice) = known.map(|(_, advice)| *advice).or_else(|| bare.map(|_| FOR_BROWSERS)) {
            bail!("{specifier} is a part of Node.js, which a service doesn't have; {advice}");
        }
        if name.contains(':') {
            bail!(
                "{specifier} is neither a file nor a package; install the package with npm, and import it by its name"
            );
        }
        if find_file(&folder.join(specifier)).is_some() {
            bail!("the package {name} isn't installed; for your own file, write ./{specifier}");
        }
        bail!("the package {name} isn't installed; run `npm install {name}`");
    };
    let file = match Package::read(&place)?.filter(Package::has_exports) {
        Some(package) => package.export(&format!(".{inner}"), syntax).and_then(|target| find_file(&place.join(target))),
        None => find_file_or_folder(&place.join(inner.trim_start_matches('/')), syntax)?,
    };
    match file {
        Some(file) => Ok(file),
        None => bail!("the package {name} has no file for {specifier} that runs without Node.js; see its package.json"),
    }
}

fn find_file_or_folder(path: &Path, syntax: Syntax) -> Result<Option<PathBuf>> {
    if let Some(file) = find_file(path) {
        return Ok(Some(file));
    }
    let package = Package::read(path)?;
    let mains = package.iter().flat_map(|package| package.main_files(syntax)).map(|main| path.join(main));
    let mut places = mains.flat_map(|main| [main.clone(), main.join("index")]).chain([path.join("index")]);
    Ok(places.find_map(|place| find_file(&place)))
}

/// Returns the file with this path, with TypeScript's extension instead of JavaScript's, or with an added extension.
pub(super) fn find_file(path: &Path) -> Option<PathBuf> {
    let source = SOURCE_EXTENSIONS.iter().filter(|(script, _)| path.extension().is_some_and(|found| found == *script));
    let source = source.map(|(_, source)| path.with_extension(source));
    let extended = EXTENSIONS.iter().map(|extension| {
        let mut name = path.as_os_str().to_owned();
        name.push(format!(".{extension}"));
        PathBuf::from(name)
    });
    [path.to_owned()].into_iter().chain(source).chain(extended).find(|file| file.is_file())
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    const MODERN: &str = r##"{
        "main": "old.js",
        "imports": { "#own/*": "./lib/*.js" },
        "exports": {
            ".": { "types": "./a.d.ts", "node": "./node.js", "require": "./a.cjs", "default": "./a.js", "import": "./old.js" },
            "./*": "./old.js",
            "./parts/*": [{ "node": "./node.js" }, "./lib/*.js"],
            "./parts/secret": null,
            "./server": { "node": "./node.js" }
        }
    }"##;
    const CLASSIC: &str =
        r#"{ "main": "lib", "module": "esm.js", "browser": { "./lib/node.js": "./lib/web.js", "crypto": false } }"#;

    /// Resolves an import in a project with some packages. Returns the file's path in the project, or the error.
    fn resolved(specifier: &str, importer: &str, syntax: Syntax) -> String {
        let folder = tempfile::tempdir().unwrap();
        let root = folder.path().canonicalize().unwrap();
        let write = |name: &str, text: &str| {
            fs::create_dir_all(root.join(name).parent().unwrap()).unwrap();
            fs::write(root.join(name), text).unwrap();
        };
        for name in
            ["app/a.ts", "app/a.b.ts", "app/b.js", "app/c/index.ts", "app/d.json", "node_modules/events/index.js"]
        {
            write(name, "");
        }
        for name in ["a.js", "a.cjs", "old.js", "node.js", "lib/x.js", "lib/secret.js"] {
            write(&format!("node_modules/@new/modern/{name}"), "");
        }
        for name in ["esm.js", "lib/index.js", "lib/node.js", "lib/web.js"] {
            write(&format!("node_modules/classic/{name}"), "");
        }
        write("node_modules/@new/modern/package.json", MODERN);
        write("node_modules/classic/package.json", &format!("\u{feff}{CLASSIC}"));
        match resolve(specifier, &root.join(importer), syntax) {
            Ok(Some(file)) => file.strip_prefix(&root).unwrap().display().to_string().replace("node_modules/", ""),
            Ok(None) => "empty".to_owned(),
            Err(error) => error.to_string(),
        }
    }

    #[test]
    fn files_and_packages_are_found_as_by_bundlers() {
        for (specifier, expected) in [
            ("./a", "app/a.ts"),
            ("./a.js", "app/a.ts"),
            ("../app/a.ts", "app/a.ts"),
            ("./a.b", "app/a.b.ts"),
            ("./b.js", "app/b.js"),
            ("./c", "app/c/index.ts"),
            ("./d.json", "app/d.json"),
            ("events", "events/index.js"),
            ("@new/modern", "@new/modern/a.js"),
            ("@new/modern/parts/x", "@new/modern/lib/x.js"),
            ("classic", "classic/esm.js"),
            ("classic/lib/node", "classic/lib/web.js"),
        ] {
            assert_eq!(resolved(specifier, "app/app.ts", Syntax::Import), expected);
        }
        assert_eq!(resolved("@new/modern", "app/b.js", Syntax::Require), "@new/modern/a.cjs");
        assert_eq!(resolved("classic", "app/b.js", Syntax::Require), "classic/lib/index.js");
        assert_eq!(resolved("crypto", "node_modules/classic/lib/index.js", Syntax::Require), "empty");
        assert_eq!(resolved("#own/x", "node_modules/@new/modern/a.js", Syntax::Import), "@new/modern/lib/x.js");
    }

    #[test]
    fn missing_modules_are_named_with_a_remedy() {
        for (specifier, expected) in [
            ("./missing", "there is no file ./missing"),
            ("a", "write ./a"),
            ("@some/thing/part", "`npm install @some/thing`"),
            ("node:fs/promises", "keep data in tables"),
            ("crypto", "crypto.randomUUID"),
            ("node:inspector", "a part of Node.js"),
            ("https://example.com/a.js", "install the package with npm"),
            ("@new/modern/parts/secret", "has no file for @new/modern/parts/secret"),
            ("@new/modern/server", "without Node.js"),
            ("#own/x", "\"imports\""),
        ] {
            let found = resolved(specifier, "app/app.ts", Syntax::Import);
            assert!(found.contains(expected), "{specifier}: {found}");
        }
    }
}
