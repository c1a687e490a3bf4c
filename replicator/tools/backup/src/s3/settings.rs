//! Finds the credentials, the region and the endpoint: in `--credentials-file`, else in the variables `AWS_*`, else in
//! the files of AWS's command line.
//!
//! Without keys, `object_store` would ask the cloud's metadata service. This module allows that only with a flag.

use std::{collections::BTreeMap, io::ErrorKind, path::Path};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use replicator_terminal::{read_text, unquoted};

use crate::Access;

type Settings = Vec<(Setting, String)>;

pub(super) fn read(access: &Access, variables: &BTreeMap<String, String>) -> Result<AmazonS3Builder, String> {
    let variable =
        |name: &str| variables.get(name).map(|value| unquoted(value.trim())).filter(|value| !value.is_empty());
    let profile = variable("AWS_PROFILE").unwrap_or("default");
    let unreadable = |file: &Path, error| format!("can't read {}: {error}", file.display());
    let mut sources = Vec::new();
    for (name, default) in [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")] {
        let in_home = || variable("HOME").map(|home| Path::new(home).join(default));
        let Some(file) = variable(name).map(Into::into).or_else(in_home) else { continue };
        match read_text(&file) {
            Ok(text) => sources.push(parse_file(&text, profile)),
            // After `sudo`, the home folder may be that of another user.
            Err(error) if variable(name).is_none() && error.kind() != ErrorKind::InvalidData => {}
            Err(error) => return Err(unreadable(&file, error)),
        }
    }
    let of_aws = variables.iter().filter(|(name, _)| name.starts_with("AWS_"));
    sources.push(of_aws.filter_map(|(name, value)| parse_setting(name, value)).collect());
    if let Some(file) = &access.credentials_file {
        let settings = parse_file(&read_text(file).map_err(|error| unreadable(file, error))?, profile);
        if settings.is_empty() {
            return Err(format!(
                "{} has no line such as `aws_access_key_id = …` for the profile {profile}",
                file.display()
            ));
        }
        sources.push(settings);
    }
    merge(sources, access.uses_metadata_service)
}

/// Lets later sources override earlier ones. Settings that belong together come from one source.
fn merge(sources: Vec<Settings>, uses_metadata_service: bool) -> Result<AmazonS3Builder, String> {
    const KEYS: &[Setting] = &[Setting::AccessKeyId, Setting::SecretAccessKey, Setting::Token];
    const ENDPOINTS: &[Setting] = &[Setting::Endpoint, Setting::S3Endpoint];
    let has = |settings: &Settings, group: &[Setting]| settings.iter().any(|(name, _)| group.contains(name));
    let mut merged = Settings::new();
    for source in sources {
        for group in [KEYS, ENDPOINTS, &[Setting::Region, Setting::DefaultRegion]] {
            merged.retain(|(name, _)| !(group.contains(name) && has(&source, group)));
        }
        merged.extend(source);
    }
    if !has(&merged, &[Setting::AccessKeyId]) && !uses_metadata_service {
        return Err(
            "S3 needs credentials: set AWS_ACCESS_KEY_ID and AWS_SECRET_ACCESS_KEY, or give --credentials-file. \
                    For the role of this computer or container, give --cloud-credentials"
                .to_owned(),
        );
    }
    merged.into_iter().try_fold(AmazonS3Builder::new(), |builder, (name, value)| {
        let is_url = || value.parse::<http::Uri>().is_ok_and(|url| matches!(url.scheme_str(), Some("http" | "https")));
        if ENDPOINTS.contains(&name) && !is_url() {
            return Err(format!("the endpoint {value:?} must be a URL that begins with https:// or http://"));
        }
        Ok(builder.with_config(name, value))
    })
}

/// Reads lines of the form `name = value`, before the first section and in the section of `profile`.
fn parse_file(text: &str, profile: &str) -> Settings {
    let (mut settings, mut is_wanted) = (Settings::new(), true);
    for line in text.split(['\n', '\r']).map(str::trim) {
        if let Some((section, _)) = line.strip_prefix('[').and_then(|rest| rest.split_once(']')) {
            is_wanted = section.trim().trim_start_matches("profile ").trim() == profile;
        } else if is_wanted && let Some((name, value)) = line.trim_start_matches("export ").split_once('=') {
            settings.extend(parse_setting(name, value.split(" #").next().unwrap_or(value)));
        }
    }
    settings
}

fn parse_setting(name: &str, value: &str) -> Option<(Setting, String)> {
    let value = Some(unquoted(value.trim())).filter(|value| !value.is_empty())?;
    Some((name.trim().to_ascii_lowercase().parse().ok()?, value.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn missing_keys_are_refused_unless_the_metadata_service_is_allowed() {
        let variables = [("AWS_ACCESS_KEY_ID".to_owned(), String::new())].into();
        assert!(read(&Access::default(), &variables).unwrap_err().contains("--cloud-credentials"));
        assert!(read(&Access { uses_metadata_service: true, ..Access::default() }, &variables).is_ok());
    }

    #[test]
    fn keys_come_from_one_source_and_one_profile() {
        let home = "[profile shop]\r\nregion=eu-west-1\r\naws_session_token = old\r\n[default]\r\nregion = us-west-2";
        let given = "# region = none\nexport AWS_ACCESS_KEY_ID=\"id\" # ours\nAWS_SECRET_ACCESS_KEY='a/b='";
        let builder = merge(vec![parse_file(home, "shop"), parse_file(given, "shop")], false).unwrap();
        let values = [Setting::AccessKeyId, Setting::SecretAccessKey, Setting::Token, Setting::Region];
        assert_eq!(
            values.map(|name| builder.get_config_value(&name).unwrap_or_default()),
            ["id", "a/b=", "", "eu-west-1"]
        );
    }
}
