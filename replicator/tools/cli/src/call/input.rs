//! Reads the requests of `call` and `query`.

use std::{
    env,
    fmt::Display,
    io::{self, BufRead},
    path::{Path, PathBuf},
    thread,
};

use anyhow::Context as _;
use bytes::Bytes;
use clap::Args;
use replicator_client::Client;
use replicator_terminal::{Lines, decode};
use tokio::sync::mpsc;

use crate::{
    Failure,
    init::{self, READ_BYTES_MAX},
    interface::{self, Interface},
};

/// Capacity of the channel from the thread that reads standard input, in lines.
const LINES_AHEAD: usize = 64;

/// The request, and how it is encoded.
#[derive(Debug, Args)]
pub(crate) struct RequestArgs {
    /// The request as text, or a method of the application with its arguments, such as: book --seat A1
    #[arg(required_unless_present_any = ["file", "stdin"], conflicts_with_all = ["file", "stdin"])]
    request: Option<String>,
    /// The method's arguments. Everything after the first word that isn't a flag of this command belongs to the method
    #[arg(value_name = "ARGUMENT", trailing_var_arg = true, allow_hyphen_values = true, requires = "request")]
    arguments: Vec<String>,
    /// Read the request from this file: JSON for a service, otherwise bytes that are sent unchanged. - stands for
    /// standard input
    #[arg(long, value_name = "PATH", conflicts_with = "stdin")]
    file: Option<PathBuf>,
    /// Execute each line of standard input as a request, except blank ones. Results are printed in the same order
    #[arg(long)]
    pub(super) stdin: bool,
    /// With --stdin: maximum number of requests in flight. Default: 64; for `call --user` 1, because more than one may be
    /// executed in another order
    #[arg(long, value_name = "N", value_parser = clap::value_parser!(u32).range(1..=65_536), requires = "stdin", conflicts_with_all = ["request", "file"])]
    pub(super) window: Option<u32>,
    /// Requests are hexadecimal digits. White space between them is ignored
    #[arg(long)]
    hex: bool,
}

/// Where the requests come from: the command line, or the lines of standard input.
pub(super) enum Input {
    One(Bytes),
    Lines(mpsc::Receiver<Line>),
}

/// A 1-based line number and the line's request. An error ends the input.
pub(super) type Line = anyhow::Result<(u64, Bytes)>;

/// The encoding of the request in an input line.
#[derive(Debug, Clone, Copy)]
enum LineFormat {
    Bytes,
    Json,
    Hex,
}

impl RequestArgs {
    /// Returns how many requests of a session may be in flight.
    pub(super) fn window(&self) -> usize {
        self.window.unwrap_or(64) as usize
    }

    /// Returns the name of the file with the request, if there is one.
    pub(super) fn file_name(&self) -> Option<String> {
        self.file.as_ref().filter(|file| *file != Path::new("-")).map(|file| file.display().to_string())
    }

    /// Encodes a method call, if the command line contains one. None if the request is sent as given.
    pub(super) async fn method(&self, client: &Client) -> Result<Option<Bytes>, Failure> {
        let name = |text: &&String| {
            !text.is_empty() && text.bytes().all(|byte| byte.is_ascii_alphanumeric() || b"_-".contains(&byte))
        };
        let Some(method) = self.request.as_ref().filter(name).filter(|_| !self.hex) else {
            return match &self.arguments[..] {
                [] => Ok(None),
                [first, ..] => {
                    Err(Failure::Usage(format!("{first:?} is too much: a request is one argument, in quotes")))
                }
            };
        };
        match interface::fetch_interface(client).await? {
            Some(interface) => {
                let line: Vec<String> = env::args_os().map(|word| word.to_string_lossy().into_owned()).collect();
                if let Some(flag) = find_ambiguous_flag(&line, method, &self.arguments, &interface) {
                    return Err(Failure::Usage(format!(
                        "{flag} is a flag of this program and an argument of {method}: write `{flag} … {method}` for the one, `{method} -- {flag} …` for the other"
                    )));
                }
                let request = interface.request(method, &self.arguments);
                Ok(Some(request.map_err(|error| Failure::Usage(format!("{error:#}")))?.to_string().into()))
            }
            None if self.arguments.is_empty() => Ok(None),
            None => Err(Failure::Usage(
                "this application doesn't say which methods it has: write the request in quotes".into(),
            )),
        }
    }

    /// Reads the request, or with `--stdin` spawns a thread that reads one request per line. Also returns whether the
    /// responses are a service's: `{"ok": …}` or an error.
    pub(super) async fn open(&self, client: &Client) -> Result<(Input, bool), Failure> {
        if self.stdin {
            let is_service = interface::fetch_interface(client).await?.is_some();
            let format = match (self.hex, is_service) {
                (true, _) => LineFormat::Hex,
                (false, true) => LineFormat::Json,
                (false, false) => LineFormat::Bytes,
            };
            let (lines, input) = mpsc::channel(LINES_AHEAD);
            thread::spawn(move || read_lines(io::stdin().lock(), format, &lines));
            return Ok((Input::Lines(input), is_service));
        }
        let bytes = match (&self.request, &self.file) {
            (Some(request), _) => request.as_bytes().to_vec(),
            (None, Some(path)) if path == Path::new("-") => init::read_all(io::stdin(), "standard input")?,
            (None, Some(path)) => init::read(path)?,
            (None, None) => unreachable!("clap wants one of them"),
        };
        let request = decode_request(bytes, self.hex, self.file_name().as_deref())?;
        // A service expects a JSON object, or a method's name as a string. Any other request is sent unchanged, without
        // asking the cluster for its interface.
        let is_object = request.contains(&b'{');
        let is_name_in_file = self.file.is_some() && request.contains(&b'"');
        if (is_object || is_name_in_file) && interface::fetch_interface(client).await?.is_some() {
            return Ok((Input::One(decode_json(&request, self.file_name().as_deref())?), is_object));
        }
        Ok((Input::One(request), false))
    }
}

/// Finds a flag that clap has consumed although it follows `method`, and `method` has an argument of the same name.
/// `line` is the whole command line, and `arguments` is its tail that belongs to the method.
fn find_ambiguous_flag<'a>(
    line: &'a [String],
    method: &str,
    arguments: &[String],
    interface: &Interface,
) -> Option<&'a str> {
    let ours = line.get(..line.len().checked_sub(arguments.len())?)?;
    // An explicit `--` shows that the flags before it are meant for this command.
    if ours.last().is_some_and(|word| word == "--") {
        return None;
    }
    let behind = &ours[ours.iter().rposition(|word| word == method)?..];
    let known = &interface.method(method)?.arguments;
    let flags = behind.iter().filter_map(|word| word.split('=').next().filter(|flag| flag.starts_with("--")));
    flags.into_iter().find(|flag| known.iter().any(|one| one.name == flag[2..].replace('-', "_")))
}

/// Returns the bytes of a request, which are written in hexadecimal if `hex` is set. `file` is the name of the request's
/// file, for errors.
pub(crate) fn decode_request(written: Vec<u8>, hex: bool, file: Option<&str>) -> Result<Bytes, Failure> {
    if !hex {
        return Ok(written.into());
    }
    let digits = decode(&written).map_err(|error| invalid_request(file, error))?;
    Ok(unhex(digits.as_bytes()).map_err(|error| invalid_request(file, error))?.into())
}

/// Converts the request of a service to UTF-8. `file` is the name of the request's file, for errors.
pub(crate) fn decode_json(request: &[u8], file: Option<&str>) -> Result<Bytes, Failure> {
    let text = decode(request).map_err(|error| invalid_request(file, error))?;
    Ok(text.trim().to_owned().into())
}

fn invalid_request(file: Option<&str>, why: impl Display) -> Failure {
    Failure::Usage(file.map_or_else(|| why.to_string(), |file| format!("{file}: {why}")))
}

fn read_lines(input: impl BufRead, format: LineFormat, lines: &mpsc::Sender<Line>) {
    let mut input = Lines::new(input, READ_BYTES_MAX as usize);
    for number in 1.. {
        let Some(line) = next_line(&mut input, format).transpose() else { return };
        let Some(request) = line.and_then(|line| request(line, format)).transpose() else { continue };
        let item = request.map(|request| (number, request)).with_context(|| format!("line {number}"));
        let last = item.is_err();
        if lines.blocking_send(item).is_err() || last {
            return;
        }
    }
}

/// Returns the next line, in UTF-8 unless `format` is `Bytes`. None at the end of the input.
fn next_line(input: &mut Lines<impl BufRead>, format: LineFormat) -> anyhow::Result<Option<Vec<u8>>> {
    let unreadable = "can't read standard input";
    Ok(match format {
        LineFormat::Bytes => input.next_bytes().context(unreadable)?,
        LineFormat::Json | LineFormat::Hex => {
            input.next_text().context(unreadable)?.transpose()?.map(String::into_bytes)
        }
    })
}

/// Returns the request in a line. None if the line is blank.
fn request(line: Vec<u8>, format: LineFormat) -> anyhow::Result<Option<Bytes>> {
    match format {
        _ if line.trim_ascii().is_empty() => Ok(None),
        LineFormat::Hex => Ok(Some(unhex(&line)?.into())),
        LineFormat::Bytes | LineFormat::Json => Ok(Some(line.into())),
    }
}

/// Decodes hexadecimal digits, ignoring whitespace.
pub(crate) fn unhex(text: &[u8]) -> anyhow::Result<Vec<u8>> {
    let digits = Vec::from_iter(text.iter().copied().filter(|byte| !byte.is_ascii_whitespace()));
    base16ct::mixed::decode_vec(digits).ok().context("expected two hexadecimal digits for each byte, such as 00ff")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_digits_are_bytes() {
        assert_eq!(unhex(b"00fF a1\n").unwrap(), [0, 0xff, 0xa1]);
        assert_eq!(decode_request(b"\xff\xfea\0b\0\r\0\n\0".into(), true, None).unwrap(), &[0xab][..]);
        assert_eq!(unhex(b"").unwrap(), [0_u8; 0]);
        for bad in [&b"0"[..], b"0g", b"0x00", b"\xff\xff"] {
            assert!(unhex(bad).is_err(), "{bad:?} was taken");
        }
    }

    #[test]
    fn flag_after_the_method_name_belongs_to_the_method() {
        let interface = serde_json::json!({
            "app": "hall", "version": "1", "events": [], "$defs": {},
            "methods": [{
                "name": "hold", "kind": "request", "doc": "", "returns": true,
                "arguments": [
                    { "name": "ttl", "schema": { "type": "integer" }, "required": false },
                    { "name": "seat", "schema": { "type": "string" }, "required": true },
                ],
            }],
        });
        let interface = serde_json::from_value(interface).unwrap();
        for (line, own, expected) in [
            ("call hold --ttl 60 --seat A1", 2, Some("--ttl")),
            ("call hold --deadline 5 --ttl=60", 0, Some("--ttl")),
            ("call --ttl 60 hold --seat A1", 2, None),
            ("call hold --deadline 5 --seat A1 --ttl 60", 4, None),
            ("call hold -- --ttl 60 --seat A1", 4, None),
            ("call hold --ttl 60 -- --seat A1", 2, None),
        ] {
            let line: Vec<String> = line.split(' ').map(str::to_owned).collect();
            assert_eq!(find_ambiguous_flag(&line, "hold", &line[line.len() - own..], &interface), expected, "{line:?}");
        }
    }

    fn lines(input: &[u8], format: LineFormat) -> Vec<Result<(u64, Bytes), String>> {
        let (sender, mut lines) = mpsc::channel(LINES_AHEAD);
        read_lines(input, format, &sender);
        std::iter::from_fn(|| lines.try_recv().ok()).map(|line| line.map_err(|error| format!("{error:#}"))).collect()
    }

    #[test]
    fn lines_of_text_are_decoded() {
        for (format, text) in [(LineFormat::Json, "\u{feff}\r\nਅ\r\n"), (LineFormat::Hex, "\u{feff}\r\ne0a885")] {
            let wide: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
            for input in [text.as_bytes(), &wide] {
                assert_eq!(lines(input, format), [Ok((2, "ਅ".into()))], "{input:x?}");
            }
        }
        let rejected = "line 2: it isn't UTF-8; save the input as UTF-8".to_owned();
        assert_eq!(lines(b"Bonn\nK\xf6ln\nlast", LineFormat::Json), [Ok((1, "Bonn".into())), Err(rejected)]);
    }

    #[test]
    fn request_is_the_line_without_its_line_break() {
        let request = |line: &[u8]| lines(line, LineFormat::Bytes).remove(0).unwrap().1;
        for like_text in [&b"\xff\xfea\0"[..], b"\xef\xbb\xbfa", b"\x01\0", b"K\xf6ln"] {
            assert_eq!(request(like_text), like_text);
        }
        assert_eq!(request(b"add x 1\n"), "add x 1");
        assert_eq!(request(b" \xff \r\n"), &b" \xff "[..]);
        assert_eq!(request(b"last"), "last");
    }
}
