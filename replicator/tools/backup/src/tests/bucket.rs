//! A bucket in memory, whose objects can be lost, archived, or away as a whole.

use std::{
    collections::{BTreeMap, BTreeSet},
    fmt,
    sync::{Arc, Mutex},
    time::{Duration, SystemTime},
};

use futures::{StreamExt as _, TryStreamExt as _, stream::BoxStream};
use object_store::{
    CopyOptions, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, PutMultipartOptions,
    PutOptions, PutPayload, PutResult, Result, memory::InMemory, path::Path,
};

use crate::s3;

#[derive(Debug, Clone, Default)]
pub(super) struct Bucket(pub(super) Arc<Mutex<Contents>>);

#[derive(Debug, Default)]
pub(super) struct Contents {
    pub(super) objects: Arc<InMemory>,
    pub(super) archived: BTreeSet<Path>,
    /// The virtual time at which the bucket was created. It dates the uploads.
    pub(super) created: Option<(tokio::time::Instant, i64)>,
    uploaded_us: BTreeMap<Path, i64>,
    pub(super) refuses_deletes: bool,
    /// How many of the next reads and listings fail. A listing does so after its first object.
    pub(super) failures: u32,
    /// How long the next upload of a base takes. It arrives even if its sender is killed meanwhile.
    pub(super) next_base_takes: Option<Duration>,
}

impl Bucket {
    fn objects(&self) -> Arc<InMemory> {
        self.0.lock().unwrap().objects.clone()
    }

    pub(super) async fn paths(&self) -> Vec<Path> {
        self.objects().list(None).map_ok(|object| object.location).try_collect().await.unwrap()
    }

    fn dated(&self, object: ObjectMeta) -> ObjectMeta {
        let us = self.0.lock().unwrap().uploaded_us.get(&object.location).copied().unwrap_or(0);
        ObjectMeta { last_modified: (SystemTime::UNIX_EPOCH + Duration::from_micros(us as u64)).into(), ..object }
    }

    fn fails(&self) -> bool {
        let failures = &mut self.0.lock().unwrap().failures;
        std::mem::replace(failures, failures.saturating_sub(1)) > 0
    }
}

fn error(source: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> object_store::Error {
    object_store::Error::Generic { store: "test", source: source.into() }
}

impl fmt::Display for Bucket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bucket")
    }
}

#[tonic::async_trait]
impl ObjectStore for Bucket {
    async fn put_opts(&self, path: &Path, payload: PutPayload, options: PutOptions) -> Result<PutResult> {
        self.0.lock().unwrap().archived.remove(path);
        let now_us = self.0.lock().unwrap().created.map_or(0, |(at, us)| us + at.elapsed().as_micros() as i64);
        self.0.lock().unwrap().uploaded_us.insert(path.clone(), now_us);
        let delay = self.0.lock().unwrap().next_base_takes.take_if(|_| path.as_ref().contains("/base/"));
        if let Some(delay) = delay {
            let (objects, path) = (self.objects(), path.clone());
            let upload = tokio::spawn(async move {
                tokio::time::sleep(delay).await;
                objects.put_opts(&path, payload, options).await
            });
            return upload.await.unwrap();
        }
        self.objects().put_opts(path, payload, options).await
    }

    async fn put_multipart_opts(&self, path: &Path, options: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        self.objects().put_multipart_opts(path, options).await
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        if self.0.lock().unwrap().archived.contains(path) {
            return Err(error(s3::Archived));
        }
        if self.fails() { Err(error("503")) } else { self.objects().get_opts(path, options).await }
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let is_refused = self.0.lock().unwrap().refuses_deletes;
        if is_refused { paths.map(|_| Err(error("403"))).boxed() } else { self.objects().delete_stream(paths) }
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        let (fails, bucket) = (self.clone(), self.clone());
        let listed = self.objects().list(prefix).map_ok(move |object| bucket.dated(object)).enumerate();
        let listed =
            listed.map(move |(number, object)| if number == 1 && fails.fails() { Err(error("503")) } else { object });
        listed.boxed()
    }

    async fn list_with_delimiter(&self, prefix: Option<&Path>) -> Result<ListResult> {
        self.objects().list_with_delimiter(prefix).await
    }

    async fn copy_opts(&self, from: &Path, to: &Path, options: CopyOptions) -> Result<()> {
        self.objects().copy_opts(from, to, options).await
    }
}
