//! Lists, shows and verifies saved snapshots, and the images (local snapshots) in a stopped node's data directory.

use std::path::{Path, PathBuf};

use anyhow::{Context as _, anyhow};
use clap::Args;
use replicator_storage::{ImageListing, ImageManifest, NodeDir, SavedSnapshot, SavedSnapshotHead, StorageError};
use serde_json::{Value, json};

use crate::{Failure, FolderArgs, Output, output};

#[derive(Debug, Args)]
pub struct InspectArgs {
    /// A saved snapshot. With --data-dir, the log index of an image instead. Default: the newest image
    #[arg(value_name = "FILE|INDEX")]
    what: Option<String>,
    /// A stopped node's data directory
    #[arg(long, env = "REPLICATOR_DATA_DIR", value_name = "DIR")]
    data_dir: Option<PathBuf>,
    #[command(flatten)]
    output: Output,
}

/// Lists the images in a folder, oldest first.
fn images(data_dir: &Path) -> Result<Vec<ImageListing>, StorageError> {
    Ok(NodeDir::verify(data_dir)?.snapshots.into_iter().flat_map(|folder| folder.snapshots).collect())
}

pub(super) fn list(args: &FolderArgs) -> Result<(), Failure> {
    let (mut images, mut damages) = (Vec::new(), Vec::new());
    for image in self::images(&args.data_dir)? {
        match image.manifest {
            Ok(manifest) => images.push(manifest),
            Err(error) => damages.push(error.to_string()),
        }
    }
    let json: Vec<Value> = images.iter().map(manifest_json).collect();
    output::print(args.output.output, json!({ "images": json, "damages": damages }), || {
        let mut table = output::table(&["index", "epoch", "state", "file", "taken", "digest"]);
        table.add_rows(images.iter().map(|ImageManifest { info, image_bytes, data_bytes, .. }| {
            [
                info.position.index.to_string(),
                info.position.epoch.to_string(),
                output::bytes(*image_bytes),
                output::bytes(*data_bytes),
                output::utc(info.created_us),
                format!("{:016x}", info.digest),
            ]
        }));
        let none = images.is_empty() && damages.is_empty();
        output::table_text(&mut table) + if none { "no image was taken here yet: the log has everything" } else { "" }
    })?;
    match damages.first() {
        None => Ok(()),
        Some(first) => Err(Failure::Damage(anyhow!(
            "{} of images: {first}. The node takes another one, or fetches it from a peer, when it starts",
            output::count(damages.len(), "corruption")
        ))),
    }
}

pub(super) fn inspect(args: &InspectArgs) -> Result<(), Failure> {
    let index = args.what.as_deref().and_then(|what| what.parse().ok());
    let json = match (&args.what, &args.data_dir) {
        (Some(what), data_dir) if index.is_none() || data_dir.is_none() => describe_file(Path::new(what))?,
        (_, Some(data_dir)) => describe_folder(data_dir, index)?,
        (_, None) => {
            return Err(Failure::Usage("name a saved file, or a stopped node's data directory by --data-dir".into()));
        }
    };
    let text = fields(&json);
    output::print(args.output.output, json, || text)
}

/// Fails with advice if `path` is the store of a continuous backup.
pub(super) fn refuse_store(path: &Path) -> Result<(), Failure> {
    let advice = "is a store, and no saved snapshot: use `replicator backup list` and `replicator backup restore`";
    if replicator_backup::Store::is_at(path) {
        Err(Failure::Usage(format!("{} {advice}", path.display())))
    } else {
        Ok(())
    }
}

/// Verifies a saved snapshot, and describes it.
fn describe_file(path: &Path) -> Result<Value, Failure> {
    refuse_store(path)?;
    let saved = SavedSnapshot::open(path)?;
    saved.verify()?;
    let mut described = saved_json(saved.head());
    described["file_bytes"] = saved.bytes().into();
    described["file_seal"] = output::hex(&saved.seal()).into();
    Ok(described)
}

/// Describes the image at `index`, or else the newest image, in a stopped node's data directory.
fn describe_folder(data_dir: &Path, index: Option<u64>) -> Result<Value, Failure> {
    let mut images = images(data_dir)?;
    let there: Vec<String> = images.iter().map(|image| image.position.index.to_string()).collect();
    let found = match index {
        Some(index) => images.into_iter().find(|image| image.position.index.0 == index),
        None => images.pop(),
    };
    let image = found.with_context(|| match index {
        Some(index) if !there.is_empty() => {
            format!("there is no image of index {index}; there are: {}", there.join(", "))
        }
        _ => "there is no image in this data directory".to_owned(),
    })?;
    Ok(manifest_json(&image.manifest?))
}

/// Formats a JSON object as lines with names and values.
pub(crate) fn fields(json: &Value) -> String {
    let line = |(key, value): (&String, &Value)| match (key.strip_suffix("_us"), value.as_i64()) {
        (Some(key), Some(us)) => format!("{key:<18} {}\n", output::utc(us)),
        _ => format!("{key:<18} {}\n", value_text(value)),
    };
    json.as_object().into_iter().flatten().map(line).collect()
}

fn value_text(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        Value::Array(items) => items.iter().map(value_text).collect::<Vec<_>>().join(", "),
        Value::Object(parts) => {
            parts.iter().map(|(key, value)| format!("{key} {}", value_text(value))).collect::<Vec<_>>().join(" ")
        }
        other => other.to_string(),
    }
}

fn manifest_json(image: &ImageManifest) -> Value {
    let info = &image.info;
    json!({
        "log_index": info.position.index.0,
        "epoch": info.position.epoch.0,
        "cluster_id": info.cluster.to_string(),
        "lineage": info.lineage.to_string(),
        "module_sha256": info.module.to_string(),
        "engine": info.engine,
        "state_digest": format!("{:016x}", info.digest),
        "image_bytes": image.image_bytes,
        "data_bytes": image.data_bytes,
        "data_sha256": output::hex(&image.data_sha256),
        "created_us": info.created_us,
    })
}

/// Describes a saved snapshot and its origin.
pub(super) fn saved_json(head: &SavedSnapshotHead) -> Value {
    let mut described = manifest_json(&head.manifest);
    let origin = &head.origin;
    described["node_id"] = origin.node.as_str().into();
    described["mode"] = origin.mode.as_str().into();
    described["program_version"] = origin.program.as_str().into();
    described["saved_us"] = origin.saved_us.into();
    let modules = head.modules.iter().map(|module| json!({ "sha256": module.hash.to_string(), "bytes": module.bytes }));
    described["modules"] = modules.collect();
    described
}

#[cfg(test)]
mod tests {
    use std::fs;

    use replicator_storage::{ImageInfo, ImageStoreOptions};
    use replicator_types::{ClusterId, Lineage, ModuleHash, Position};

    use super::*;

    #[test]
    fn damaged_image_is_reported_instead_of_an_older_one() {
        let folder = tempfile::tempdir().unwrap();
        let node = NodeDir::open(folder.path(), "n1").unwrap();
        let store = node.snapshots("snapshots", ImageStoreOptions::default()).unwrap();
        for index in [7, 9] {
            let info = ImageInfo {
                position: Position::new(1, index),
                lineage: Lineage(1),
                cluster: ClusterId([1; 16]),
                module: ModuleHash([1; 32]),
                engine: String::new(),
                digest: 0,
                extra: Vec::new(),
                created_us: 0,
            };
            store.begin(info).unwrap().finish().unwrap();
        }
        drop((store, node));
        let shown = |index| describe_folder(folder.path(), index).map(|image| image["log_index"].clone());
        assert_eq!(shown(None).unwrap(), 9);
        let manifests = fs::read_dir(folder.path().join("snapshots")).unwrap().map(|entry| entry.unwrap().path());
        fs::write(manifests.filter(|path| path.extension().is_some_and(|end| end == "manifest")).max().unwrap(), "")
            .unwrap();
        assert!(matches!(shown(None), Err(Failure::Damage(_))));
        assert!(matches!(shown(Some(9)), Err(Failure::Damage(_))));
        assert_eq!(shown(Some(7)).unwrap(), 7);
        assert!(matches!(shown(Some(8)), Err(Failure::Failed(_))));
    }
}
