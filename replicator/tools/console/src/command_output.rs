//! Runs a command, and returns what it prints as lines of JSON.

use std::{io, process::Stdio};

use futures::{
    Stream, StreamExt as _,
    stream::{self, BoxStream},
};
use serde_json::{Value, json};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncRead, BufReader},
    process::Command,
};

/// Starts a command that prints JSON, and streams its output. Dropping the stream kills the command.
pub(crate) fn start(mut command: Command) -> io::Result<BoxStream<'static, String>> {
    command.stdin(Stdio::null()).stdout(Stdio::piped()).stderr(Stdio::piped()).kill_on_drop(true);
    let mut child = command.spawn()?;
    let stdout = child.stdout.take().expect("standard output is piped");
    let stderr = child.stderr.take().expect("standard error is piped");
    let end = stream::once(async move {
        let code = child.wait().await.ok().and_then(|status| status.code());
        json!({ "exit_code": code }).to_string()
    });
    Ok(stream::select(documents(lines(stdout)).boxed(), lines(stderr).map(remark).boxed()).chain(end).boxed())
}

fn lines(output: impl AsyncRead + Unpin + Send + 'static) -> impl Stream<Item = String> + Send {
    stream::unfold(BufReader::new(output).lines(), async |mut lines| Some((lines.next_line().await.ok()??, lines)))
}

/// Joins the lines of each JSON document. In a document of several lines, all but the first and the last are indented.
fn documents(lines: impl Stream<Item = String> + Send + 'static) -> impl Stream<Item = String> + Send {
    let join = |document: &mut String, line: String| {
        document.push_str(line.trim_start());
        let is_last = !line.starts_with(' ') && !matches!(line.as_str(), "{" | "[");
        std::future::ready(Some(is_last.then(|| format!("{{\"output\":{}}}", std::mem::take(document)))))
    };
    lines.scan(String::new(), join).filter_map(std::future::ready)
}

/// Converts a line of stderr to a JSON object. Commands print notes and errors as JSON, but a crash may print plain
/// text.
fn remark(line: String) -> String {
    match serde_json::from_str(&line) {
        Ok(Value::Object(_)) => line,
        _ => json!({ "note": { "message": line } }).to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn each_document_and_remark_becomes_a_line() {
        let mut command = Command::new("sh");
        let script = r#"printf '{\n  "a": [\n    1\n  ]\n}\n{"b":2}\n[]\n'; exec >&-; echo '{"error":{"message":"no"}}' >&2; echo oops >&2; exit 3"#;
        command.args(["-c", script]);
        let mut lines: Vec<String> = start(command).unwrap().collect().await;
        assert_eq!(lines.pop().unwrap(), r#"{"exit_code":3}"#);
        lines.sort();
        let expected = [
            r#"{"error":{"message":"no"}}"#,
            r#"{"note":{"message":"oops"}}"#,
            r#"{"output":[]}"#,
            r#"{"output":{"a": [1]}}"#,
            r#"{"output":{"b":2}}"#,
        ];
        assert_eq!(lines, expected);
    }
}
