//! Parses both AWS CLI configuration files and files of shell variables, which no INI parser does.

use std::collections::BTreeMap;

use replicator_terminal::unquoted;

use super::settings::Settings;

/// The settings of the chosen AWS profile from one file, or from the environment.
#[derive(Default)]
pub(super) struct Profile {
    /// Names in lower case, with values that aren't empty. A later value overrides an earlier one.
    values: Vec<(String, String)>,
    /// The name of each section `[services NAME]`, with its endpoint for S3.
    services: BTreeMap<String, Option<String>>,
}

impl Profile {
    /// Reads lines of the form `name = value`, before the first section and in the section of `profile`.
    pub(super) fn parse(text: &str, profile: &str) -> Self {
        let (mut parsed, mut section, mut service) = (Self::default(), profile, "");
        for line in text.split(['\n', '\r']).map(str::trim).filter(|line| !line.starts_with(['#', ';'])) {
            if let Some((title, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
                (section, service) = (title.trim().trim_start_matches("profile ").trim(), "");
            } else if let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
                let (name, value) = (name.trim(), value.split(" #").next().unwrap_or(value).trim());
                if section == profile {
                    parsed.add(name, value);
                } else if let Some(services) = section.strip_prefix("services ") {
                    let endpoint = parsed.services.entry(services.trim().to_owned()).or_default();
                    match (service, name, value) {
                        (_, _, "") => service = name,
                        ("s3", "endpoint_url", url) => *endpoint = Some(unquoted(url).to_owned()),
                        _ => {}
                    }
                }
            }
        }
        parsed
    }

    pub(super) fn from_variables(variables: &BTreeMap<String, String>) -> Self {
        let mut profile = Self::default();
        for (name, value) in variables.iter().filter(|(name, _)| name.starts_with("AWS_")) {
            profile.add(name, value);
        }
        profile
    }

    fn add(&mut self, name: &str, value: &str) {
        let value = unquoted(value.trim());
        if !value.is_empty() {
            self.values.push((name.to_ascii_lowercase(), value.to_owned()));
        }
    }

    /// Returns the value of `name`, which may also be written with the prefix `aws_`.
    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.values.iter().rfind(|(given, _)| given.trim_start_matches("aws_") == name).map(|(_, value)| value.as_str())
    }

    /// Returns the settings that `object_store` knows.
    pub(super) fn settings(&self) -> Settings {
        self.values.iter().filter_map(|(name, value)| Some((name.parse().ok()?, value.clone()))).collect()
    }

    /// Returns the endpoint for S3 in the section that the setting `services` names. Fails if that section is missing.
    pub(super) fn service_endpoint(&self) -> Result<Option<&str>, String> {
        let Some(name) = self.get("services") else { return Ok(None) };
        let missing = || format!("the profile's `services` has no effect: its file has no section [services {name}]");
        self.services.get(name).map(Option::as_deref).ok_or_else(missing)
    }
}
