//! Reads the requests of `call` and `query`.

use std::{
    env, io,
    path::{Path, PathBuf},
};

use anyhow::{Context as _, anyhow, bail};
use bytes::Bytes;
use clap::Args;
use replicator_client::Client;
use replicator_terminal::decode;
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, BufReader},
    sync::mpsc,
};

use crate::{
    Failure,
    init::{self, READ_BYTES_MAX},
    interface::{self, Interface},
};

/// How many lines of standard input are read before their requests can be sent.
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
    /// Read the request from this file, and send its bytes unchanged. - stands for standard input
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

/// The number of a line, starting from 1, and its request. An error ends the input.
pub(super) type Line = anyhow::Result<(u64, Bytes)>;

impl Input {
    /// Converts the request to UTF-8 if the application is a service with typed methods, because services expect JSON.
    /// Also returns whether the application is one. `file` is the name of the request's file, for errors.
    pub(super) async fn for_service(self, client: &Client, file: Option<&str>) -> Result<(Self, bool), Failure> {
        let Self::One(request) = &self else {
            return Ok((self, interface::fetch_interface(client).await?.is_some()));
        };
        // A service expects a JSON object. Any other request is sent unchanged, without asking the cluster for its
        // interface.
        if !request.contains(&b'{') || interface::fetch_interface(client).await?.is_none() {
            return Ok((self, false));
        }
        let place = file.map(|file| format!("{file}: ")).unwrap_or_default();
        let text = decode(request).map_err(|error| Failure::Usage(format!("{place}{error}")))?;
        Ok((Self::One(text.trim().to_owned().into()), true))
    }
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

    /// Reads the request. With --stdin, starts to read one request per line instead.
    pub(super) fn open(&self) -> Result<Input, Failure> {
        if self.stdin {
            let (lines, input) = mpsc::channel(LINES_AHEAD);
            tokio::spawn(read_lines(lines, self.hex));
            return Ok(Input::Lines(input));
        }
        let bytes = match (&self.request, &self.file) {
            (Some(request), _) => request.as_bytes().to_vec(),
            (None, Some(path)) if path == Path::new("-") => init::read_all(io::stdin(), "standard input")?,
            (None, Some(path)) => init::read(path)?,
            (None, None) => unreachable!("clap wants one of them"),
        };
        Ok(Input::One(decode_request(bytes, self.hex)?))
    }
}

/// Returns the first flag of this command that follows the method name and may have been meant for the method, because
/// it has an argument of that name. `arguments` are the last words of the command line, which belong to the method.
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

/// Returns the bytes of a request, which are written in hexadecimal if `hex` is set.
pub(crate) fn decode_request(written: Vec<u8>, hex: bool) -> Result<Bytes, Failure> {
    let bytes = if hex { unhex(&written).map_err(|error| Failure::Usage(error.to_string()))? } else { written };
    Ok(bytes.into())
}

async fn read_lines(lines: mpsc::Sender<Line>, hex: bool) {
    let mut input = BufReader::new(tokio::io::stdin());
    for number in 1.. {
        let mut line = Vec::new();
        let read = (&mut input).take(READ_BYTES_MAX + 1).read_until(b'\n', &mut line).await;
        let item = match read {
            Ok(0) => return,
            Ok(_) if line.len() as u64 > READ_BYTES_MAX => {
                Err(anyhow!("line {number} is longer than {} MiB", READ_BYTES_MAX >> 20))
            }
            Ok(_) if line.trim_ascii().is_empty() => continue,
            Ok(_) => request(line, hex).map(|request| (number, request)).with_context(|| format!("line {number}")),
            Err(error) => Err(anyhow::Error::new(error).context("can't read standard input")),
        };
        let last = item.is_err();
        if lines.send(item).await.is_err() || last {
            return;
        }
    }
}

/// Returns the request in a line, without the line break.
fn request(mut line: Vec<u8>, hex: bool) -> anyhow::Result<Bytes> {
    if hex {
        return Ok(unhex(&line)?.into());
    }
    if line.last() == Some(&b'\n') {
        line.pop();
        if line.last() == Some(&b'\r') {
            line.pop();
        }
    }
    Ok(line.into())
}

/// Decodes hexadecimal digits.
pub(crate) fn unhex(text: &[u8]) -> anyhow::Result<Vec<u8>> {
    let digit = |byte: &u8| {
        let digit = char::from(*byte).to_digit(16).and_then(|digit| u8::try_from(digit).ok());
        digit.with_context(|| format!("{:?} is not a hexadecimal digit", char::from(*byte)))
    };
    let digits =
        text.iter().filter(|byte| !byte.is_ascii_whitespace()).map(digit).collect::<anyhow::Result<Vec<u8>>>()?;
    if digits.len() % 2 == 1 {
        bail!("{} hexadecimal digits are not whole bytes; give two for each", digits.len());
    }
    Ok(digits.chunks(2).map(|pair| pair[0] << 4 | pair[1]).collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hexadecimal_digits_are_bytes() {
        assert_eq!(unhex(b"00fF a1\n").unwrap(), [0, 0xff, 0xa1]);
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

    #[test]
    fn request_is_the_line_without_its_line_break() {
        let request = |line: &[u8]| request(line.to_vec(), false).unwrap();
        assert_eq!(request(b"add x 1\n"), "add x 1");
        assert_eq!(request(b" \xff \r\n"), &b" \xff "[..]);
        assert_eq!(request(b"last"), "last");
    }
}
