//! Resolves the S3 credentials, region and endpoint: from `--credentials-file`, else from `AWS_*` variables, else from
//! the AWS CLI's files.
//!
//! Without keys, `object_store` would ask the cloud's metadata service. This module allows that only with a flag.
//!
//! Unsupported AWS settings that would change the identity or the endpoint are reported: as an error if there are no
//! other credentials, and otherwise as a warning, so that an upgrade doesn't stop a working backup.

use std::{collections::BTreeMap, io::ErrorKind, path::Path};

use object_store::aws::{AmazonS3Builder, AmazonS3ConfigKey as Setting};
use replicator_terminal::{read_text, unquoted};

use super::{credentials::KeysFile, profile::Profile};
use crate::Access;

pub(super) type Settings = Vec<(Setting, String)>;

const KEYS: &[Setting] = &[Setting::AccessKeyId, Setting::SecretAccessKey, Setting::Token];
const ENDPOINTS: &[Setting] = &[Setting::Endpoint, Setting::S3Endpoint];

/// Settings by which AWS's tools get an identity without keys, or exchange the keys for another identity.
const IDENTITY_SETTINGS: [&str; 5] =
    ["role_arn", "credential_process", "sso_session", "sso_start_url", "login_session"];
/// Unsupported AWS settings that select another endpoint if they are true.
const ENDPOINT_SWITCHES: [&str; 3] =
    ["use_fips_endpoint", "use_accelerate_endpoint", "ignore_configured_endpoint_urls"];

/// The combined settings of all sources.
#[derive(Debug)]
pub(super) struct Setup {
    pub(super) builder: AmazonS3Builder,
    /// The file that the keys have come from, if any.
    pub(super) keys_file: Option<KeysFile>,
    /// The path of a PEM file with additional trusted certificate authorities.
    pub(super) ca_bundle: Option<String>,
    /// A warning for each setting that is ignored.
    pub(super) warnings: Vec<String>,
}

/// A source of AWS settings: a file, or the environment variables.
struct Source {
    file: Option<KeysFile>,
    profile: Profile,
    /// Whether this is the AWS CLI's `config` or `credentials` file, which together define a profile.
    is_shared: bool,
}

impl Source {
    fn describe_unsupported(&self, name: &str) -> String {
        match &self.file {
            Some(file) => format!("`{name}` in {} isn't supported", file.path.display()),
            None => format!("AWS_{} isn't supported", name.to_ascii_uppercase()),
        }
    }
}

pub(super) fn read(access: &Access, variables: &BTreeMap<String, String>) -> Result<Setup, String> {
    let sources = read_sources(access, variables)?;
    let mut settings = Vec::from_iter(sources.iter().map(|source| source.profile.settings()));
    let keys_at = settings.iter().rposition(|settings| has(settings, KEYS));
    let mut warnings = Vec::new();
    if let Some(unsupported) = find_unsupported_identity(&sources, keys_at) {
        let used = match keys_at {
            Some(_) => "the access key itself",
            None if access.uses_metadata_service => "the role of this computer or container",
            None => {
                return Err(format!(
                    "{unsupported}. Write the output of `aws configure export-credentials --format env` into a file \
                     for --credentials-file, or give --cloud-credentials for the role of this computer or container"
                ));
            }
        };
        warnings.push(format!("{unsupported}, so {used} is used"));
    }
    for (source, settings) in sources.iter().zip(&mut settings) {
        warnings.extend(add_service_endpoint(&source.profile, settings).err());
        for name in ENDPOINT_SWITCHES {
            if source.profile.get(name).is_some_and(|given| given.eq_ignore_ascii_case("true")) {
                warnings.push(format!("{}; name the server in AWS_ENDPOINT_URL", source.describe_unsupported(name)));
            }
        }
        if source.profile.get("default_profile").is_some() && source.profile.get("profile").is_none() {
            warnings.push(format!("{}; set AWS_PROFILE", source.describe_unsupported("default_profile")));
        }
    }
    Ok(Setup {
        builder: merge(settings, access.uses_metadata_service)?,
        keys_file: keys_at.and_then(|at| sources[at].file.clone()),
        ca_bundle: sources.iter().rev().find_map(|source| source.profile.get("ca_bundle")).map(Into::into),
        warnings,
    })
}

/// Returns the sources, from the lowest precedence to the highest.
fn read_sources(access: &Access, variables: &BTreeMap<String, String>) -> Result<Vec<Source>, String> {
    let variable =
        |name: &str| variables.get(name).map(|value| unquoted(value.trim())).filter(|value| !value.is_empty());
    let profile = variable("AWS_PROFILE").unwrap_or("default");
    let unreadable = |file: &Path, error| format!("can't read {}: {error}", file.display());
    let read_file = |path: &Path, is_shared| {
        let file = Some(KeysFile { path: path.to_owned(), profile: profile.to_owned() });
        read_text(path).map(|text| Source { file, profile: Profile::parse(&text, profile), is_shared })
    };
    let mut sources = Vec::new();
    for (name, default) in [("AWS_CONFIG_FILE", ".aws/config"), ("AWS_SHARED_CREDENTIALS_FILE", ".aws/credentials")] {
        let in_home = || variable("HOME").map(|home| Path::new(home).join(default));
        let Some(file) = variable(name).map(Into::into).or_else(in_home) else { continue };
        match read_file(&file, true) {
            Ok(source) => sources.push(source),
            // After `sudo`, the home folder may be that of another user.
            Err(error) if variable(name).is_none() && error.kind() != ErrorKind::InvalidData => {}
            Err(error) => return Err(unreadable(&file, error)),
        }
    }
    sources.push(Source { file: None, profile: Profile::from_variables(variables), is_shared: false });
    if let Some(file) = &access.credentials_file {
        let source = read_file(file, false).map_err(|error| unreadable(file, error))?;
        if source.profile.settings().is_empty() {
            let unsupported = IDENTITY_SETTINGS.iter().find(|name| source.profile.get(name).is_some());
            return Err(format!(
                "{} has no line such as `aws_access_key_id = …` for the profile {profile}{}",
                file.display(),
                unsupported.map(|name| format!(", and `{name}` isn't supported")).unwrap_or_default()
            ));
        }
        sources.push(source);
    }
    Ok(sources)
}

/// Describes a setting that selects an unsupported kind of identity, such as SSO. `keys_at` is the index of the source
/// with the access keys, which overrides the identity of earlier sources.
fn find_unsupported_identity(sources: &[Source], keys_at: Option<usize>) -> Option<String> {
    let has_token = sources.iter().any(|source| source.profile.get("web_identity_token_file").is_some());
    // `object_store` assumes a role only by a web identity.
    let is_supported = |name: &str| name == "role_arn" && has_token && keys_at.is_none();
    sources[keys_at.filter(|at| !sources[*at].is_shared).unwrap_or(0)..].iter().find_map(|source| {
        let name = IDENTITY_SETTINGS.iter().find(|name| source.profile.get(name).is_some() && !is_supported(name))?;
        Some(source.describe_unsupported(name))
    })
}

/// Adds the endpoint from the profile's `services` to `settings`. The error says why it has no effect.
fn add_service_endpoint(profile: &Profile, settings: &mut Settings) -> Result<(), String> {
    let Some(endpoint) = profile.service_endpoint()? else { return Ok(()) };
    match settings.iter().rfind(|(name, _)| ENDPOINTS.contains(name)) {
        // AWS's tools prefer `services`, but earlier releases used the profile's `endpoint_url`, so existing backups
        // are there.
        Some((_, own)) if own != endpoint => {
            return Err(format!("the profile's `endpoint_url` overrides {endpoint} of its `services`; keep only one"));
        }
        Some(_) => {}
        None => settings.push((Setting::S3Endpoint, endpoint.to_owned())),
    }
    Ok(())
}

fn has(settings: &Settings, group: &[Setting]) -> bool {
    settings.iter().any(|(name, _)| group.contains(name))
}

/// Lets later sources override earlier ones. Settings that belong together come from one source.
fn merge(sources: Vec<Settings>, uses_metadata_service: bool) -> Result<AmazonS3Builder, String> {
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

#[cfg(test)]
mod tests {
    use super::*;

    const KEY_LINES: &str = "aws_access_key_id = id\naws_secret_access_key = secret\n";

    fn parse_file(text: &str, profile: &str) -> Settings {
        Profile::parse(text, profile).settings()
    }

    fn read_config(text: &str, variables: &[(&str, &str)]) -> Result<Setup, String> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(&file, text).unwrap();
        let variables = [variables, &[("AWS_CONFIG_FILE", file.path().to_str().unwrap())]].concat();
        read(&Access::default(), &variables.into_iter().map(|(name, value)| (name.into(), value.into())).collect())
    }

    #[test]
    fn unsupported_identity_is_named_unless_other_keys_override_it() {
        for name in IDENTITY_SETTINGS {
            let config = format!("[default]\n{name} = x\n");
            assert!(read_config(&config, &[]).unwrap_err().contains(name));
            assert!(read_config(&format!("{config}{KEY_LINES}"), &[]).unwrap().warnings[0].contains(name));
            let overridden = read_config(&config, &[("AWS_ACCESS_KEY_ID", "id")]).unwrap();
            assert!(overridden.warnings.is_empty() && overridden.keys_file.is_none());
        }
    }

    #[test]
    fn endpoint_settings_are_honoured_or_named() {
        let services = "[services own]\ns3 =\n  endpoint_url = http://s3\nsqs =\n  endpoint_url = http://sqs\n";
        let setup = |lines: &str| read_config(&format!("{services}[default]\n{KEY_LINES}{lines}"), &[]).unwrap();
        assert_eq!(setup("services = own").builder.get_config_value(&Setting::S3Endpoint).unwrap(), "http://s3");
        assert!(setup("s3 =\n  addressing_style = virtual").warnings.is_empty());
        for (lines, named) in [
            ("services = other", "[services other]"),
            ("services = own\nendpoint_url = http://old", "`services`"),
            ("use_fips_endpoint = True", "`use_fips_endpoint`"),
        ] {
            assert!(setup(lines).warnings[0].contains(named), "{lines}");
            assert_eq!(setup(lines).builder.get_config_value(&Setting::S3Endpoint), None);
        }
    }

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
