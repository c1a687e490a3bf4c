//! Generates a client of a module, and builds the programs that test it.

use std::{
    fs,
    path::{Path, PathBuf},
    process::Stdio,
    time::Duration,
};

use anyhow::{Context as _, Result, bail, ensure};
use replicator_tests::{
    Scenario, cache_dir, command_with, find_program, module, python, replicator, run, run_command, source,
};
use tokio::process::Command;

/// How long a compiler may take on a busy machine, without a cache.
const COMPILER_MAX: Duration = Duration::from_secs(900);

/// Test programs in one language.
pub(super) struct Programs {
    /// Interpreter of the language. None if the programs are executables.
    pub(super) interpreter: Option<PathBuf>,
    /// The folder with the programs.
    pub(super) dir: PathBuf,
    /// File name extension of the programs, with its dot. Empty for executables.
    pub(super) ending: &'static str,
}

impl Programs {
    pub(super) fn interpreter(&self) -> Result<&Path> {
        self.interpreter.as_deref().context("these programs run by themselves")
    }

    /// A command that runs one of the programs in its folder, and ends with the test.
    pub(super) fn command(&self, name: &str, args: &[&str]) -> Command {
        let program = self.dir.join(format!("{name}{}", self.ending));
        let mut command = match &self.interpreter {
            Some(interpreter) => command_with(interpreter, [program], &[]),
            None => command_with::<&str>(&program, [], &[]),
        };
        command.args(args).current_dir(&self.dir).stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped());
        let mut command = Command::from(command);
        command.kill_on_drop(true);
        command
    }
}

/// Path of the TypeScript compiler.
pub(super) fn typescript_compiler() -> PathBuf {
    source().join("tests/tools/node_modules/typescript/bin/tsc")
}

pub(super) async fn compile(compiler: &Path, args: &[&str], environment: &[(&str, &str)]) -> Result<()> {
    let mut command = command_with(compiler, args, environment);
    command.stdin(Stdio::null());
    run_command(command.into(), COMPILER_MAX).await?.exits(0)?;
    Ok(())
}

/// Generates a client in a folder of the scenario, and adds programs of `tests/e2e/tests/clients`. `place` is the path of a
/// program in the client's folder, with `NAME` for its name.
async fn generate_client(s: &Scenario, module: &Path, lang: &str, programs: &[&str], place: &str) -> Result<PathBuf> {
    let dir = s.dir().join(module.file_stem().context("a name")?).join(lang);
    let (module, at) = (module.display().to_string(), dir.display().to_string());
    run(&replicator(), ["module", "client", "--lang", lang, &module, "--dir", &at], &[]).await?.exits(0)?;
    for name in programs {
        let ending = place.rsplit('.').next().context("an ending")?;
        let (from, to) = (format!("tests/e2e/tests/clients/{name}.{ending}"), dir.join(place.replace("NAME", name)));
        fs::create_dir_all(to.parent().context("a folder")?)?;
        fs::copy(source().join(from), to)?;
    }
    Ok(dir)
}

/// Generates the client of the module `hall` in a language, and builds these programs with it.
pub(super) async fn build(s: &Scenario, language: &str, programs: &[&str]) -> Result<Programs> {
    build_for(s, &module("hall"), language, programs).await
}

/// Like [`build`], for any module.
pub(super) async fn build_for(s: &Scenario, module: &Path, language: &str, programs: &[&str]) -> Result<Programs> {
    let (interpreter, dir, ending) = match language {
        "python" => (Some(python()?), generate_client(s, module, language, programs, "NAME.py").await?, ".py"),
        "typescript" => {
            let (compiler, node) = (typescript_compiler(), find_program("node")?);
            let dir = generate_client(s, module, language, programs, "NAME.ts").await?;
            let [compiler, project] = [&compiler, &dir].map(|path| path.display().to_string());
            compile(&node, &[&compiler, "--project", &project], &[]).await?;
            (Some(node), dir, ".js")
        }
        "go" => {
            find_program("go")?;
            let dir = generate_client(s, module, language, programs, "NAME/main.go").await?;
            let at = dir.display().to_string();
            let formatted = run(Path::new("gofmt"), ["-l", &at], &[]).await?.exits(0)?;
            ensure!(formatted.stdout.is_empty(), "gofmt has something to say of {}", formatted.stdout);
            let packages: String = programs.iter().map(|name| format!(" ./{name}")).collect();
            let line = format!("cd '{at}' && go vet ./... && go build -o built/{packages}");
            compile(Path::new("bash"), &["-c", &line], &[]).await?;
            (None, dir.join("built"), "")
        }
        "rust" => {
            let dir = generate_client(s, module, language, programs, "examples/NAME.rs").await?;
            // Keeps the compiled dependencies for the next run.
            let target = cache_dir("clients").display().to_string();
            let manifest = dir.join("Cargo.toml");
            fs::write(&manifest, fs::read_to_string(&manifest)? + "\n[workspace]\n")?;
            let args = ["build", "--examples", "--features", "tls", "--manifest-path", &manifest.display().to_string()];
            compile(
                Path::new(env!("CARGO")),
                &args,
                &[("CARGO_TARGET_DIR", &target), ("CARGO_PROFILE_DEV_DEBUG", "0")],
            )
            .await?;
            (None, Path::new(&target).join("debug/examples"), "")
        }
        language => bail!("there is no client in {language}"),
    };
    Ok(Programs { interpreter, dir, ending })
}
