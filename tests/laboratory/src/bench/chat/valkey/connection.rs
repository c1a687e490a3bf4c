//! A small client for RESP2, the protocol of Valkey and Redis.

use std::io::Write as _;

use anyhow::{Result, bail, ensure};
use tokio::{
    io::{AsyncBufReadExt as _, AsyncReadExt as _, AsyncWriteExt as _, BufReader},
    net::TcpStream,
};

pub(super) struct Connection(BufReader<TcpStream>);

impl Connection {
    pub(super) async fn open(port: u16) -> Result<Self> {
        let stream = TcpStream::connect(("127.0.0.1", port)).await?;
        stream.set_nodelay(true)?;
        Ok(Self(BufReader::new(stream)))
    }

    /// Sends `commands` in one write. Each gets its own reply.
    pub(super) async fn send(&mut self, commands: &[&[&str]]) -> Result<()> {
        let mut bytes = Vec::with_capacity(256);
        for words in commands {
            write!(bytes, "*{}\r\n", words.len())?;
            words.iter().try_for_each(|word| write!(bytes, "${}\r\n{word}\r\n", word.len()))?;
        }
        Ok(self.0.write_all(&bytes).await?)
    }

    /// Reads a reply, and returns its strings and integers in order, with nested arrays flattened. Nulls are left out.
    pub(super) async fn read_reply(&mut self) -> Result<Vec<String>> {
        let (mut values, mut missing, mut line) = (Vec::new(), 1, String::new());
        while missing > 0 {
            line.clear();
            ensure!(self.0.read_line(&mut line).await? > 0, "Valkey has closed the connection");
            missing -= 1;
            match line.trim_end().split_at_checked(1) {
                Some(("*" | "$", "-1")) => {}
                Some(("*", count)) => missing += count.parse::<usize>()?,
                Some(("$", length)) => {
                    let length: usize = length.parse()?;
                    let mut bytes = vec![0; length + "\r\n".len()];
                    self.0.read_exact(&mut bytes).await?;
                    bytes.truncate(length);
                    values.push(String::from_utf8(bytes)?);
                }
                Some(("+" | ":", value)) => values.push(value.to_owned()),
                _ => bail!("Valkey has answered {}", line.trim_end()),
            }
        }
        Ok(values)
    }
}
