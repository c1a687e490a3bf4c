//! Searches all bytes of files, and of the images in them. It shares no code with the program (docs/formats.md).

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::Path,
};

use anyhow::{Context as _, Result, ensure};
use replicator_tests::run;

const IMAGE_MAGIC: &str = "RPLIMAG\x01";
/// Size of the header of an image's data file, and of that of each chunk.
const HEADER_BYTES: usize = 32;

/// Returns those of `texts` that are in or below `paths`, each with its files. Fails if a file vanishes meanwhile.
pub(super) async fn find(paths: &[&Path], texts: &[&str]) -> Result<BTreeMap<String, BTreeSet<String>>> {
    let mut found = BTreeMap::<_, BTreeSet<_>>::new();
    for (file, offset, text) in grep(paths, &[texts, &[IMAGE_MAGIC]].concat()).await? {
        if text != IMAGE_MAGIC {
            found.entry(text).or_default().insert(file);
            continue;
        }
        let image = tempfile::NamedTempFile::new()?;
        fs::write(&image, decompress(fs::read(&file)?.get(offset + HEADER_BYTES..).unwrap_or_default())?)?;
        for (_, _, text) in grep(&[image.path()], texts).await? {
            found.entry(text).or_default().insert(file.clone());
        }
    }
    Ok(found)
}

/// Returns file, offset and text of each match. Tests aren't optimised, and would search too slowly themselves.
async fn grep(paths: &[&Path], texts: &[&str]) -> Result<Vec<(String, usize, String)>> {
    let patterns = texts.join("\n");
    let args = [&["-raobHFZe".as_ref(), patterns.as_ref()], paths].concat();
    let ran = run(Path::new("grep"), args, &[("LC_ALL", "C")]).await?;
    ensure!(matches!(ran.code, Some(0 | 1)), "{}", ran.stderr);
    let parse = |line: &str| {
        let (file, rest) = line.split_once('\0')?;
        let (offset, text) = rest.split_once(':')?;
        Some((file.to_owned(), offset.parse().ok()?, text.to_owned()))
    };
    ran.stdout.lines().map(|line| parse(line).with_context(|| format!("grep has printed {line:?}"))).collect()
}

fn decompress(mut chunks: &[u8]) -> Result<Vec<u8>> {
    let mut image = Vec::new();
    while let Some(header) = chunks.split_off(..HEADER_BYTES) {
        let [stored, plain] = [0, 1].map(|field| u32::from_be_bytes(header.as_chunks().0[field]) as usize);
        let chunk = chunks.split_off(..stored).context("an image is incomplete")?;
        image.append(&mut if stored == plain { chunk.to_vec() } else { lz4_flex::block::decompress(chunk, plain)? });
    }
    Ok(image)
}
