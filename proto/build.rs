//! Compiles the .proto files without protoc.

use std::{env, error::Error, fs, path::PathBuf};

use prost::Message as _;

/// Fields of `replicator.v1` that the command line prints as hexadecimal digits in JSON.
const HEX: [&str; 12] = [
    "cluster_id",
    "digest",
    "digest_there",
    "disk_id",
    "fetch_id",
    "lineage",
    "module_sha256",
    "previous_module_sha256",
    "previous_sha256",
    "session_id",
    "sha256",
    "state_digest",
];
/// Serde attributes of fields that the command line prints in JSON under another name, in another form, or not at all.
const SHOWN: [(&str, &str); 8] = [
    ("ActivateModuleResponse.description", "rename = \"module\""),
    ("Change.outcome", "serialize_with = \"crate::json::change_outcome\""),
    ("Module.description", "rename = \"module\""),
    ("NodeModule.state", "serialize_with = \"crate::json::module_state\""),
    ("StatusResponse.module_description", "rename = \"module\""),
    ("StatusResponse.peer_address", "skip"),
    ("StatusResponse.state", "serialize_with = \"crate::json::node_state\""),
    ("StatusResponse.state_hash", "skip"),
];

fn main() -> Result<(), Box<dyn Error>> {
    let root = PathBuf::from(env::var("CARGO_MANIFEST_DIR")?);
    let out = PathBuf::from(env::var("OUT_DIR")?);
    println!("cargo:rerun-if-changed=replicator");
    println!("cargo:rerun-if-changed=chat");

    let chat = protox::compile([root.join("chat/v1/chat.proto")], [&root])?;
    // `chat --vote` serialises responses to list their fields. The wasm module is built without `grpc`, so without
    // serde.
    let serializable = r#"#[cfg_attr(feature = "grpc", derive(serde::Serialize), serde(rename_all = "snake_case"))]"#;
    let build = tonic_prost_build::configure().build_client(false).build_server(false);
    build.type_attribute(".", serializable).compile_fds(chat)?;

    if env::var_os("CARGO_FEATURE_GRPC").is_some() {
        let files = ["client", "admin"].map(|name| root.join(format!("replicator/v1/{name}.proto")));
        let replicator = protox::compile(files, [&root])?;
        // Write the descriptors here, because `file_descriptor_set_path` has no effect with `compile_fds`.
        fs::write(out.join("replicator.bin"), replicator.encode_to_vec())?;
        let mut build = tonic_prost_build::configure().bytes(".").type_attribute(".", "#[derive(serde::Serialize)]");
        for field in HEX {
            build = build.field_attribute(field, "#[serde(serialize_with = \"crate::json::hex\")]");
        }
        for (field, form) in SHOWN {
            build = build.field_attribute(field, format!("#[serde({form})]"));
        }
        build.compile_fds(replicator)?;
    }
    Ok(())
}
