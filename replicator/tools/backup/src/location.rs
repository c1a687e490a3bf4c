//! Parses and normalises a store's location. For example, `S3://bucket/shop/` becomes `s3://bucket/shop`.

use std::{
    fmt, io,
    path::{self, Component, Path, PathBuf},
};

use object_store::path::Path as ObjectPath;

use crate::BackupError;

pub(crate) enum Location {
    /// The name of a bucket, and a path in it.
    Bucket(String, ObjectPath),
    /// An absolute path.
    Folder(PathBuf),
}

impl Location {
    pub(crate) fn parse(location: &Path) -> Result<Self, BackupError> {
        let text = location.to_string_lossy();
        let mistaken = |advice| unusable(location, format!("{advice}; AWS_ENDPOINT_URL names the server"));
        let folder = match text.split_once("://").map(|(scheme, rest)| (scheme.trim().to_ascii_lowercase(), rest)) {
            Some((scheme, rest)) if scheme == "s3" => {
                let (bucket, path) = rest.trim().split_once('/').unwrap_or((rest.trim(), ""));
                if bucket.is_empty() || !bucket.chars().all(|c| c.is_ascii_alphanumeric() || "-._".contains(c)) {
                    return Err(mistaken("the name of a bucket must follow s3://"));
                }
                let path = ObjectPath::parse(path).map_err(|error| unusable(location, error))?;
                return Ok(Self::Bucket(bucket.to_owned(), path));
            }
            Some((scheme, rest)) if scheme == "file" => Path::new(rest),
            // A mistyped URL must not become a folder on this machine.
            None if !text.to_ascii_lowercase().starts_with("s3:") && !text.is_empty() => location,
            _ => return Err(mistaken("write s3://BUCKET/PATH or a folder")),
        };
        normalize(folder).map(Self::Folder).map_err(|error| unusable(location, error))
    }
}

impl fmt::Display for Location {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Bucket(bucket, path) => f.write_str(format!("s3://{bucket}/{path}").trim_end_matches('/')),
            Self::Folder(folder) => folder.display().fmt(f),
        }
    }
}

/// Makes a path absolute. Symlinks are resolved only before `..`, so the result doesn't depend on whether their target
/// is mounted.
fn normalize(folder: &Path) -> io::Result<PathBuf> {
    path::absolute(folder)?.components().try_fold(PathBuf::new(), |path, part| match part {
        Component::ParentDir => path.join(part).canonicalize(),
        _ => Ok(path.join(part)),
    })
}

pub(crate) fn unusable(location: &Path, why: impl fmt::Display) -> BackupError {
    BackupError::Usage(format!("can't use {} as a store: {why}", location.display()))
}
