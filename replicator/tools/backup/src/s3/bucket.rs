//! Adds what `object_store` lacks: the checksum of uploads that Object Lock needs, and marks for archived objects.

use base64::{Engine as _, prelude::BASE64_STANDARD};
use bytes::Bytes;
use futures::{StreamExt as _, TryStreamExt as _, stream};
use http::{
    Request, Response,
    header::{AUTHORIZATION, SERVER},
};
use http_body_util::BodyExt as _;
use md5::{Digest as _, Md5};
use object_store::{
    ObjectStoreExt as _,
    aws::{AmazonS3, AwsAuthorizer},
    client::{HttpError, HttpRequest, HttpResponse, HttpService},
    path::Path as ObjectPath,
};

use super::{
    Archived,
    answers::{Operation, transient, without_retry},
    listing::{ListedObject, find_archived, mark_archived},
    transport::Transport,
};
use crate::error::has_cause;

/// Maximum number of concurrent reads that test whether archived objects have been restored.
const PROBES_AT_ONCE: usize = 32;

#[derive(Debug)]
pub(super) struct BucketService {
    pub(super) transport: Transport,
    /// A client for the same bucket that bypasses this service.
    pub(super) direct: AmazonS3,
    pub(super) region: String,
}

#[tonic::async_trait]
impl HttpService for BucketService {
    async fn call(&self, request: HttpRequest) -> Result<HttpResponse, HttpError> {
        // Only `object_store` has the session keys for S3 Express, which has neither Object Lock nor archives.
        let is_express = request.headers().contains_key("x-amz-s3session-token");
        let response = match Operation::of(&request) {
            Operation::Upload if !is_express => self.upload(request).await,
            Operation::List => self.list(request).await,
            _ => self.transport.send(request).await,
        };
        Ok(response?.map(Into::into))
    }
}

impl BucketService {
    async fn upload(&self, request: HttpRequest) -> Result<Response<Bytes>, HttpError> {
        let (head, body) = request.into_parts();
        let body = body.collect().await?.to_bytes();
        let checksum = BASE64_STANDARD.encode(Md5::digest(&body));
        self.send_with_header(Request::from_parts(head, body.into()), "content-md5", &checksum).await
    }

    /// Returns a page of a listing, with the objects in cold storage marked.
    ///
    /// An object restored from an archive keeps its storage class. Amazon's listings report the restore status on
    /// request. Other servers may ignore that request, so there each archived object is probed.
    async fn list(&self, request: HttpRequest) -> Result<Response<Bytes>, HttpError> {
        let mut response = self.transport.send(request.clone()).await?;
        let mut archived = find_archived(response.body()).map_err(transient)?;
        if archived.is_empty() {
            return Ok(response);
        }
        if response.headers().get(SERVER).is_some_and(|server| server == "AmazonS3") {
            response = self.send_with_header(request, "x-amz-optional-object-attributes", "RestoreStatus").await?;
            archived = find_archived(response.body()).map_err(transient)?;
        } else {
            let probes = stream::iter(archived).map(|object| self.keep_if_archived(object)).buffered(PROBES_AT_ONCE);
            archived = probes.try_collect::<Vec<_>>().await?.into_iter().flatten().collect();
        }
        Ok(response.map(|listing| mark_archived(&listing, archived)))
    }

    /// Reads the first byte of `object`. Returns the object if the server reports it as archived.
    async fn keep_if_archived(&self, object: ListedObject) -> Result<Option<ListedObject>, HttpError> {
        if object.size == 0 {
            return Ok(Some(object)); // A range request for an empty object would fail.
        }
        let path = ObjectPath::parse(&object.key).map_err(without_retry)?;
        match self.direct.get_range(&path, 0..1).await {
            Ok(_) | Err(object_store::Error::NotFound { .. }) => Ok(None),
            Err(error) if has_cause::<Archived>(&error) => Ok(Some(object)),
            Err(error) => Err(without_retry(error)),
        }
    }

    /// Adds a header to `request`, and sends it with a new signature that covers the header.
    async fn send_with_header(
        &self,
        mut request: HttpRequest,
        name: &'static str,
        value: &str,
    ) -> Result<Response<Bytes>, HttpError> {
        let headers = request.headers_mut();
        headers.insert(name, http::HeaderValue::from_str(value).map_err(without_retry)?);
        if headers.remove(AUTHORIZATION).is_some() {
            // The keys may have been rotated since the first signature.
            headers.remove("x-amz-security-token");
            let signs_body = headers.get("x-amz-content-sha256").is_none_or(|hash| hash != "UNSIGNED-PAYLOAD");
            let keys = self.direct.credentials().get_credential().await.map_err(without_retry)?;
            let authorizer = AwsAuthorizer::new(&keys, "s3", &self.region).with_sign_payload(signs_body);
            authorizer.try_authorize(&mut request, None).map_err(without_retry)?;
        }
        self.transport.send(request).await
    }
}
