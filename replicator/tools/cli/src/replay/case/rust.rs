//! Generates the Rust regression test of `replay --test`.

use std::path::{Path, PathBuf};

use anyhow::Context as _;
use replicator_offline::client_response;
use replicator_terminal::read_text;

use super::{Case, complete_answer};
use crate::Failure;

/// The state machine type in the user's crate, which is declared with `#[service]` or `export!`.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct MachineType {
    krate: String,
    name: String,
    is_service: bool,
}

impl MachineType {
    /// Finds the state machine type of the crate that contains the file `test`.
    pub(super) fn find(test: &Path) -> anyhow::Result<Self> {
        let path = std::path::absolute(test)?;
        let mut folders = path.ancestors().skip(1);
        let crate_folder = folders.find(|folder| folder.join("Cargo.toml").is_file()).with_context(|| {
            format!(
                "{} is in no crate: name a file in the folder `tests` of your crate, or for a service in TypeScript \
                 one like lost_room.test.ts",
                test.display()
            )
        })?;
        let read = |path: PathBuf| read_text(&path).with_context(|| format!("can't read {}", path.display()));
        let manifest: toml::Table = read(crate_folder.join("Cargo.toml"))?.parse().context("Cargo.toml")?;
        let text = |table: &str, key: &str| Some(manifest.get(table)?.get(key)?.as_str()?.to_owned());
        let krate = text("lib", "name").or_else(|| text("package", "name")).unwrap_or_default().replace('-', "_");
        let source = crate_folder.join(text("lib", "path").unwrap_or_else(|| "src/lib.rs".to_owned()));
        let (name, is_service) = Self::in_source(&read(source.clone())?)
            .with_context(|| format!("{} has neither #[service] nor export!", source.display()))?;
        Ok(Self { krate, name, is_service })
    }

    /// Finds the type's name, and whether it is a service.
    fn in_source(source: &str) -> Option<(String, bool)> {
        let code: String =
            source.lines().filter(|line| !line.trim_start().starts_with("//")).flat_map(|line| [line, "\n"]).collect();
        let after = |text: &str, mark: &str| Some(text.split_once(mark)?.1.trim_start().to_owned());
        let service = after(&code, "#[service(").and_then(|code| after(&code, "impl "));
        let is_service = service.is_some();
        let name = service.or_else(|| after(&code, "export!("))?;
        let end = name.find(|c: char| !c.is_alphanumeric() && c != '_').unwrap_or(name.len());
        Some((name[..end].to_owned(), is_service))
    }

    /// Returns the wrong response as the test sees it, and the test's source code.
    pub(super) fn write_test(&self, case: &Case<'_>) -> Result<(String, String), Failure> {
        let Case { name, from, until, answer, expected } = *case;
        let literal = |answer: &str| {
            let marks = "#".repeat(1 + answer.matches('#').count());
            if self.is_service { format!("r{marks}\"{answer}\"{marks}") } else { format!("b\"{answer}\"") }
        };
        let (seen, assertion) = match (client_response(answer), expected) {
            (response, Some(expected)) => {
                let seen = response.map_or_else(|trap| format!("a panic: {trap}"), |response| self.text(response));
                let expected = self.expected(expected).map_err(Failure::Usage)?;
                (seen, format!("assert_eq!(answer, {});", literal(&expected)))
            }
            (Ok(response), None) => {
                let seen = self.text(response);
                let told =
                    "// This is the answer that was wrong. If you know the right one, write it here, with assert_eq!.";
                (seen.clone(), format!("{told}\n    assert_ne!(answer, {});", literal(&seen)))
            }
            (Err(trap), None) => {
                let told = "// In the cluster, this call panicked. A test fails then, too.";
                (format!("a panic: {trap}"), format!("{told}\n    assert_ne!(answer, {});", literal("")))
            }
        };
        let Self { krate, name: machine, is_service } = self;
        let harness = if *is_service { "service::testing::Harness" } else { "statemachine::testing::Harness" };
        let mut uses = [format!("use {harness};"), format!("use {krate}::{machine};")];
        uses.sort(); // as rustfmt does
        let test = format!(
            "//! A wrong answer of a cluster, recorded by `replicator replay --test`.\n\n\
             {}\n\n\
             #[test]\n\
             fn {name}() {{\n    \
             // {name}.run has the state after entry {from} of the log, and the calls up to entry {until}.\n    \
             let (_, answer) = Harness::<{machine}>::recorded(include_str!(\"{name}.run\"));\n    \
             {assertion}\n\
             }}\n",
            uses.join("\n")
        );
        Ok((seen, test))
    }

    /// Formats an answer as `Harness::recorded` returns it.
    fn text(&self, answer: &[u8]) -> String {
        let json = replicator_offline::read_response(answer).filter(|_| self.is_service);
        json.map_or_else(|| answer.escape_ascii().to_string(), |answer| answer.to_string())
    }

    /// Converts `--expect` to the format of [`Self::text`].
    fn expected(&self, expected: &str) -> Result<String, String> {
        if !self.is_service {
            return Ok(expected.as_bytes().escape_ascii().to_string());
        }
        Ok(complete_answer(expected)?.to_string())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn type_of_the_module_is_found_in_the_source() {
        let find = |source| MachineType::in_source(source);
        let service = "/// Uses #[service(x)]\n#[service(app = \"rooms\", schema = 1)]\nimpl Rooms {\n";
        assert_eq!(find(service), Some(("Rooms".to_owned(), true)));
        assert_eq!(find("// export!(No);\nexport!(Counter);"), Some(("Counter".to_owned(), false)));
        assert_eq!(find("fn main() {}"), None);
    }

    #[test]
    fn expected_result_is_completed_to_an_answer() {
        let service = MachineType { krate: "rooms".into(), name: "Rooms".into(), is_service: true };
        assert_eq!(service.expected("[ 7 ]").as_deref(), Ok(r#"{"ok":[7]}"#));
        assert_eq!(service.expected(r#"{"error": "taken"}"#).as_deref(), Ok(r#"{"error":"taken"}"#));
        assert!(service.expected("seven").is_err());
    }
}
