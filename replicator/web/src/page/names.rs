//! Infers from a file's name its content type, and whether its content can change.

/// Content types by file extension.
const TYPES: [(&str, &str); 42] = [
    ("html", "text/html; charset=utf-8"),
    ("htm", "text/html; charset=utf-8"),
    ("js", "text/javascript; charset=utf-8"),
    ("mjs", "text/javascript; charset=utf-8"),
    ("css", "text/css; charset=utf-8"),
    ("json", "application/json"),
    ("map", "application/json"),
    ("webmanifest", "application/manifest+json"),
    ("txt", "text/plain; charset=utf-8"),
    ("md", "text/markdown; charset=utf-8"),
    ("csv", "text/csv; charset=utf-8"),
    ("vtt", "text/vtt; charset=utf-8"),
    ("xml", "application/xml"),
    ("wasm", "application/wasm"),
    ("pdf", "application/pdf"),
    ("svg", "image/svg+xml"),
    ("png", "image/png"),
    ("jpg", "image/jpeg"),
    ("jpeg", "image/jpeg"),
    ("gif", "image/gif"),
    ("webp", "image/webp"),
    ("avif", "image/avif"),
    ("ico", "image/x-icon"),
    ("woff", "font/woff"),
    ("woff2", "font/woff2"),
    ("ttf", "font/ttf"),
    ("otf", "font/otf"),
    ("mp3", "audio/mpeg"),
    ("m4a", "audio/mp4"),
    ("aac", "audio/aac"),
    ("wav", "audio/wav"),
    ("flac", "audio/flac"),
    ("ogg", "audio/ogg"),
    ("oga", "audio/ogg"),
    ("opus", "audio/ogg"),
    ("mp4", "video/mp4"),
    ("m4v", "video/mp4"),
    ("mov", "video/quicktime"),
    ("webm", "video/webm"),
    ("ogv", "video/ogg"),
    ("zip", "application/zip"),
    ("glb", "model/gltf-binary"),
];

/// Directories in which SvelteKit, Astro, Nuxt and Next.js put only files whose names contain a hash of their content.
/// The rest of `_next/static/` is named after the build id, which may be constant.
const HASHED_FOLDERS: [&str; 6] =
    ["_app/immutable/", "_astro/", "_nuxt/", "_next/static/chunks/", "_next/static/css/", "_next/static/media/"];
/// The exception within [`HASHED_FOLDERS`]: Nuxt rewrites `latest.json` here in each build.
const NUXT_MANIFESTS: &str = "_nuxt/builds/";

pub(super) fn content_type(name: &str) -> &'static str {
    let ending = name.rsplit_once('.').map(|(_, ending)| ending.to_ascii_lowercase()).unwrap_or_default();
    TYPES.iter().find(|(known, _)| *known == ending).map_or("application/octet-stream", |(_, kind)| kind)
}

/// Returns true if a file with this name never changes, so that browsers may keep it without revalidating.
pub(super) fn is_immutable(name: &str) -> bool {
    HASHED_FOLDERS.iter().any(|folder| name.starts_with(folder)) && !name.starts_with(NUXT_MANIFESTS)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_folders_of_hashed_files_are_immutable() {
        for name in ["_app/immutable/chunks/BfLcVOUl.js", "_nuxt/BfLcVOUl.js", "_next/static/css/0f2c3d4e5a6b7c8d.css"]
        {
            assert!(is_immutable(name), "{name}");
        }
        for name in [
            "index.html",
            "assets/index-BfLcVOUl.js",
            "avatars/6ce24c58023cc2f8fd88.png",
            "docs/_astro/notes.css",
            "_app/version.json",
            "_nuxt/builds/latest.json",
            "_next/static/my-build/_buildManifest.js",
        ] {
            assert!(!is_immutable(name), "{name}");
        }
    }
}
