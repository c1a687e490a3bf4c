//! Checks the manual: its commands, its links, and the references to it in error messages and comments.

use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Component, Path, PathBuf},
    sync::LazyLock,
};

use clap::{Parser as _, error::ErrorKind};
use pulldown_cmark::{Event, Options, Parser, Tag, TagEnd};

use crate::Cli;

/// Folders without sources.
const SKIPPED: [&str; 4] = [".git", "generated", "node_modules", "target"];

/// The project's text files, by their paths from its root.
static FILES: LazyLock<BTreeMap<PathBuf, String>> = LazyLock::new(|| {
    let (mut files, mut folders) = (BTreeMap::new(), vec![PathBuf::new()]);
    while let Some(folder) = folders.pop() {
        for entry in fs::read_dir(root().join(&folder)).unwrap().map(Result::unwrap) {
            let path = folder.join(entry.file_name());
            if !entry.file_type().unwrap().is_dir() {
                files.extend(fs::read_to_string(entry.path()).ok().map(|text| (path, text)));
            } else if !SKIPPED.iter().any(|name| path.ends_with(name)) && !entry.path().join("CACHEDIR.TAG").exists() {
                folders.push(path);
            }
        }
    }
    files
});

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("..")
}

fn pages() -> impl Iterator<Item = (&'static PathBuf, &'static String)> {
    FILES.iter().filter(|(path, _)| path.extension().is_some_and(|ending| ending == "md"))
}

/// Returns everything on a page of the manual that may be a command: lines of code blocks, and text between
/// backticks.
fn typed(page: &str) -> Vec<String> {
    let mut typed = Vec::new();
    for (at, part) in page.split("```").enumerate() {
        match at % 2 {
            0 => typed.extend(part.split('`').skip(1).step_by(2).map(str::to_owned)),
            _ => typed.extend(part.lines().map(|line| line.trim_start_matches("$ ").to_owned())),
        }
    }
    typed
}

#[test]
fn every_command_in_the_manual_exists() {
    let (mut tried, mut unknown) = (0, Vec::new());
    for (page, text) in pages().filter(|(page, _)| page.starts_with("docs") || *page == Path::new("README.md")) {
        for line in typed(text) {
            let Some(words) = shlex::split(&line.replace("; ", " ; ")) else { continue };
            for command in words.split(|word| ["|", "||", "&&", "&", ";", "<", ">"].contains(&word.as_str())) {
                if command.len() < 2 || command[0] != "replicator" {
                    continue;
                }
                tried += 1;
                let Err(error) = Cli::try_parse_from(command) else { continue };
                // Accept incomplete commands: `--endpoints` may come from the environment, and … or N stands for a
                // value.
                let is_known = match error.kind() {
                    ErrorKind::MissingRequiredArgument
                    | ErrorKind::DisplayHelp
                    | ErrorKind::DisplayVersion
                    | ErrorKind::DisplayHelpOnMissingArgumentOrSubcommand => true,
                    ErrorKind::ValueValidation | ErrorKind::InvalidValue => {
                        [" …", " N"].iter().any(|value| line.contains(value))
                    }
                    _ => false,
                };
                if !is_known {
                    unknown.push(format!("{}: {line}\n{error}", page.display()));
                }
            }
        }
    }
    assert!(unknown.is_empty(), "{}", unknown.join("\n"));
    assert!(tried > 100, "only {tried} commands were found");
}

/// Returns the files that a page's links and pictures lead to, each with its anchor, which may be empty.
fn links(page: &Path, text: &str) -> Vec<(PathBuf, String)> {
    let targets = Parser::new_ext(text, Options::ENABLE_TABLES).flat_map(|event| match event {
        Event::Start(Tag::Link { dest_url, .. } | Tag::Image { dest_url, .. }) => vec![dest_url.into_string()],
        Event::Html(html) | Event::InlineHtml(html) => {
            html.split("src=\"").skip(1).filter_map(|rest| Some(rest.split_once('"')?.0.to_owned())).collect()
        }
        _ => Vec::new(),
    });
    let resolve = |target: String| {
        let (relative, anchor) = target.split_once('#').unwrap_or((&target, ""));
        let mut path = if relative.is_empty() { page } else { page.parent().unwrap() }.to_owned();
        for part in Path::new(relative).components() {
            if part != Component::ParentDir || !path.pop() {
                path.push(part);
            }
        }
        (path, anchor.to_owned())
    };
    targets.filter(|target| !target.contains(':')).map(resolve).collect()
}

/// Converts a heading to its anchor, as GitHub does.
fn anchor(heading: &str) -> String {
    heading.to_lowercase().replace(' ', "-").replace(|c: char| !c.is_alphanumeric() && c != '-' && c != '_', "")
}

fn anchors(page: &str) -> BTreeSet<String> {
    let (mut anchors, mut heading) = (BTreeSet::new(), String::new());
    for event in Parser::new(page) {
        match event {
            Event::Start(Tag::Heading { .. }) => heading.clear(),
            Event::Text(text) | Event::Code(text) => heading += &text,
            Event::End(TagEnd::Heading(_)) => drop(anchors.insert(anchor(&heading))),
            _ => {}
        }
    }
    anchors
}

/// Checks targets, each with the file that names it.
fn assert_all_exist(targets: Vec<(&PathBuf, (PathBuf, String))>) {
    assert!(targets.len() > 100, "only {} links were found", targets.len());
    let anchors: BTreeMap<_, _> = pages().map(|(page, text)| (page, anchors(text))).collect();
    let exists = |path: &PathBuf, anchor: &String| match anchor.is_empty() {
        true => root().join(path).exists(),
        false => anchors.get(path).is_some_and(|anchors| anchors.contains(anchor)),
    };
    let broken = targets.iter().filter(|(_, (path, anchor))| !exists(path, anchor));
    let broken: Vec<_> =
        broken.map(|(from, (path, anchor))| format!("{}: {}#{anchor}", from.display(), path.display())).collect();
    assert!(broken.is_empty(), "these links lead nowhere:\n{}", broken.join("\n"));
}

#[test]
fn every_link_leads_to_a_file_and_a_heading() {
    let links = pages().flat_map(|(page, text)| links(page, text).into_iter().map(move |link| (page, link)));
    assert_all_exist(links.collect());
}

#[test]
fn indexes_lead_to_every_page() {
    let indexes = ["docs/README.md", "docs/internals/README.md"].map(Path::new);
    let targets = indexes.into_iter().flat_map(|index| links(index, &FILES[index]));
    let linked: BTreeSet<_> = targets.map(|(path, _)| path).collect();
    let manual = pages().map(|(page, _)| page).filter(|page| page.starts_with("docs"));
    let missing: Vec<_> = manual.filter(|page| !linked.contains(*page)).collect();
    assert!(missing.is_empty(), "neither of {indexes:?} links to {missing:?}");
}

/// Reads the page that a text begins with, and the section that follows as `#anchor` or as `, "Heading"`.
fn cited(text: &str) -> Option<(PathBuf, String)> {
    let is_in_name = |c: char| c.is_ascii_alphanumeric() || "/-_".contains(c);
    let (page, rest) = text.split_at(text.find(|c| !is_in_name(c))?);
    let rest = rest.strip_prefix(".md")?.trim_start_matches('`');
    let heading = [", \"", ", \\\""].into_iter().find_map(|opening| rest.strip_prefix(opening)?.split_once('"'));
    let section = match (rest.strip_prefix('#'), heading) {
        (Some(anchor), _) => anchor.chars().take_while(|c| is_in_name(*c)).collect(),
        // A heading may continue on the next line of a comment.
        (_, Some((heading, _))) => {
            let words = heading.split_whitespace().filter(|word| !word.starts_with(['/', '#', '*', '\\']));
            anchor(&words.collect::<Vec<_>>().join(" "))
        }
        _ => String::new(),
    };
    Some((format!("{page}.md").into(), section))
}

#[test]
fn pages_that_messages_and_comments_name_exist() {
    let cited = FILES.iter().flat_map(|(file, text)| {
        text.match_indices("docs/").filter_map(move |(start, _)| Some((file, cited(&text[start..])?)))
    });
    assert_all_exist(cited.collect());
}
