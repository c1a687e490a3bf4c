//! Adds what `object_store` lacks: the checksum of uploads that Object Lock needs.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use http::{HeaderValue, Request, header::AUTHORIZATION};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::{
    aws::{AwsAuthorizer, AwsCredentialProvider},
    client::{HttpError, HttpRequest, HttpResponse, HttpService},
};

use super::{
    answers::{Operation, without_retry},
    transport::Transport,
};

#[derive(Debug)]
pub(super) struct BucketService {
    pub(super) transport: Transport,
    pub(super) credentials: AwsCredentialProvider,
}

#[tonic::async_trait]
impl HttpService for BucketService {
    async fn call(&self, mut request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Only `object_store` has the session keys for S3 Express, which has no Object Lock.
        let is_express = request.headers().contains_key("x-amz-s3session-token");
        if Operation::of(&request) == Operation::Upload && !is_express {
            request = self.add_checksum(request).await?;
        }
        self.transport.call(request).await
    }
}

impl BucketService {
    /// Adds the header `Content-MD5` to `request`, with a new signature that covers the header.
    async fn add_checksum(&self, request: HttpRequest) -> Result<HttpRequest, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let checksum = HeaderValue::from_str(&BASE64_STANDARD.encode(Md5::digest(&body))).map_err(without_retry)?;
        let mut request: HttpRequest = Request::from_parts(head, body.into());
        let headers = request.headers_mut();
        headers.insert("content-md5", checksum);
        if headers.remove(AUTHORIZATION).is_some() {
            // The keys may have been rotated since the first signature.
            headers.remove("x-amz-security-token");
            let signs_body = headers.get("x-amz-content-sha256").is_none_or(|hash| hash != "UNSIGNED-PAYLOAD");
            let keys = self.credentials.get_credential().await.map_err(without_retry)?;
            let authorizer = AwsAuthorizer::new(&keys, "s3", &self.transport.region).with_sign_payload(signs_body);
            authorizer.try_authorize(&mut request, None).map_err(without_retry)?;
        }
        Ok(request)
    }
}
