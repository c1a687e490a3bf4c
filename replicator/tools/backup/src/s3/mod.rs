//! Connects to S3-compatible storage. `object_store` implements the protocol, over the same HTTP client that nodes use.
//!
//! A request passes through `object_store`, and then [`transport`]. This layer retries only a few times. Callers may
//! retry any error that isn't caused by [`Refusal`] or [`Archived`].

mod answers;
mod credentials;
mod profile;
mod settings;
#[cfg(test)]
mod tests;
mod transport;

use std::{collections::BTreeMap, path::Path, sync::Arc, time::Duration};

use object_store::{
    ClientOptions, RetryConfig,
    aws::{AmazonS3, AmazonS3Builder, AmazonS3ConfigKey as Setting},
    client::{HttpClient, HttpConnector},
};
use replicator_terminal::print_stderr;
use replicator_tls::WebTrust;

use self::{
    credentials::{RotatingKeys, collect_keys},
    settings::Setup,
    transport::Transport,
};
use crate::{Access, BackupError, error::describe};

const RETRIES_MAX: usize = 3;
/// A request isn't retried in this layer after this long, so that the caller sees the first timeout.
const RETRY_TIME_MAX: Duration = Duration::from_secs(3);

/// A permanent S3 error, such as wrong credentials or a wrong region, endpoint or bucket.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(crate) struct Refusal(String);

/// The error for reading an object in an archive storage class such as GLACIER.
#[derive(Debug, thiserror::Error)]
#[error("the object is archived; thaw it first, as with `aws s3api restore-object`")]
pub(crate) struct Archived;

/// Builds an S3 client from the settings, and warns about settings that have no effect. Sends no request.
pub(crate) fn connect(bucket: &str, access: &Access) -> Result<AmazonS3, BackupError> {
    let variables =
        std::env::vars_os().filter_map(|(name, value)| name.into_string().ok().zip(value.into_string().ok()));
    connect_with(bucket, access, &variables.collect())
}

fn connect_with(bucket: &str, access: &Access, variables: &BTreeMap<String, String>) -> Result<AmazonS3, BackupError> {
    let Setup { mut builder, keys_file, ca_bundle, mut warnings } =
        settings::read(access, variables).map_err(BackupError::Usage)?;
    let trust = ca_bundle.and_then(|bundle| {
        let warn = |error| warnings.push(format!("AWS_CA_BUNDLE or `ca_bundle` has no effect: {error}"));
        WebTrust::with_bundle(Path::new(&bundle)).map_err(warn).ok()
    });
    for warning in warnings {
        print_stderr(format!("warning: {warning}"));
    }
    if let Some((file, keys)) = keys_file.zip(collect_keys(|name| builder.get_config_value(name))) {
        builder = builder.with_credentials(Arc::new(RotatingKeys::new(file, keys)));
    }
    let retry = RetryConfig { max_retries: RETRIES_MAX, retry_timeout: RETRY_TIME_MAX, ..RetryConfig::default() };
    let region = builder.get_config_value(&Setting::Region).unwrap_or_else(|| "us-east-1".to_owned());
    let builder = builder.with_bucket_name(bucket).with_region(&region).with_allow_http(true).with_retry(retry);
    let transport = Transport::new(trust.unwrap_or_default(), region);
    let credentials = build(builder.clone(), transport.clone())?.credentials().clone();
    build(builder.with_credentials(credentials.clone()), transport.signing_with(credentials))
}

fn build(builder: AmazonS3Builder, transport: Transport) -> Result<AmazonS3, BackupError> {
    let built = builder.with_http_connector(transport).build();
    built.map_err(|error| BackupError::Usage(format!("the settings for S3 are wrong: {}", describe(&error))))
}

/// Gives `object_store` the same client for all purposes.
impl HttpConnector for Transport {
    fn connect(&self, _: &ClientOptions) -> object_store::Result<HttpClient> {
        Ok(HttpClient::new(self.clone()))
    }
}
