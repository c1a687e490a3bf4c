//! Removes the types from TypeScript, by sucrase inside an instance of the engine. Every line keeps its number.

use std::collections::BTreeMap;

use anyhow::{Context as _, Result, bail};
use serde::Deserialize;

use crate::engine::{Engine, Instance};

#[derive(Default)]
pub(crate) struct Stripper {
    /// Started for the first file.
    instance: Option<Instance>,
    /// The latest source of each file, and its JavaScript.
    stripped: BTreeMap<String, (String, String)>,
}

#[derive(Deserialize)]
#[serde(rename_all = "lowercase")]
enum Stripped {
    Code(String),
    /// Why the source was refused, as `LINE:COLUMN: MESSAGE`.
    Error(String),
}

impl Stripper {
    /// Returns the JavaScript of the file `name`.
    pub(crate) fn strip(&mut self, engine: &Engine, name: &str, source: &str) -> Result<String> {
        if let Some((_, code)) = self.stripped.get(name).filter(|(known, _)| known == source) {
            return Ok(code.clone());
        }
        let mut instance = self.instance.take().map_or_else(|| engine.start_stripper(), Ok)?;
        let stripped = instance.call("stripTypes", source).with_context(|| format!("can't parse {name}"))?;
        self.instance = Some(instance);
        match stripped {
            Stripped::Error(error) => bail!("{name}:{error}"),
            Stripped::Code(code) => {
                self.stripped.insert(name.to_owned(), (source.to_owned(), code.clone()));
                Ok(code)
            }
        }
    }
}
