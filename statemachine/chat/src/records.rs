//! The fields of snapshot records. Numbers are little-endian.

/// Encodes a record of this kind.
pub(crate) fn record(kind: u8, fields: &[&[u8]]) -> Vec<u8> {
    let mut record = Vec::with_capacity(1 + fields.iter().map(|field| field.len()).sum::<usize>());
    record.push(kind);
    fields.iter().for_each(|field| record.extend_from_slice(field));
    record
}

/// Encodes a text of at most 255 bytes, preceded by its length in one byte.
pub(crate) fn short(text: &str) -> Vec<u8> {
    let len = u8::try_from(text.len()).expect("names have at most 255 bytes");
    [&[len], text.as_bytes()].concat()
}

/// A cursor over the fields of a snapshot record. Holds the unread bytes.
pub(crate) struct Fields<'a>(pub(crate) &'a [u8]);

impl<'a> Fields<'a> {
    pub(crate) fn bytes(&mut self, len: usize) -> Result<&'a [u8], String> {
        let (bytes, rest) = self.0.split_at_checked(len).ok_or("a record is truncated")?;
        self.0 = rest;
        Ok(bytes)
    }

    pub(crate) fn array<const N: usize>(&mut self) -> Result<[u8; N], String> {
        let mut array = [0; N];
        array.copy_from_slice(self.bytes(N)?);
        Ok(array)
    }

    pub(crate) fn number(&mut self) -> Result<u64, String> {
        self.array().map(u64::from_le_bytes)
    }

    pub(crate) fn time(&mut self) -> Result<i64, String> {
        self.array().map(i64::from_le_bytes)
    }

    /// Reads a text that [`short`] has encoded.
    pub(crate) fn short(&mut self) -> Result<&'a str, String> {
        let [len] = self.array()?;
        self.text(len.into())
    }

    pub(crate) fn flag(&mut self) -> Result<bool, String> {
        match self.array()? {
            [0] => Ok(false),
            [1] => Ok(true),
            [byte] => Err(format!("a flag is {byte}")),
        }
    }

    fn text(&mut self, len: usize) -> Result<&'a str, String> {
        std::str::from_utf8(self.bytes(len)?).map_err(|error| format!("a text isn't UTF-8: {error}"))
    }

    pub(crate) fn rest(&mut self) -> Result<&'a str, String> {
        self.text(self.0.len())
    }

    pub(crate) fn end(&self) -> Result<(), String> {
        if self.0.is_empty() { Ok(()) } else { Err("a record is too long".to_owned()) }
    }
}
