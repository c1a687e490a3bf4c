//! Splits CSV into records, by RFC 4180 with any line ends.
//!
//! The crate `csv` isn't used because it accepts a quote that is never closed, and doesn't tell which fields were quoted.

use std::borrow::Cow;

use anyhow::bail;

/// A field without its quotes.
#[derive(Debug)]
pub(crate) struct Field<'a> {
    pub(crate) text: Cow<'a, str>,
    pub(crate) is_quoted: bool,
}

impl Field<'_> {
    /// Returns the text without the spaces around it, unless quotes protect them.
    pub(super) fn trimmed(&self) -> &str {
        if self.is_quoted { &self.text } else { self.text.trim() }
    }

    pub(super) fn has_bare_spaces(&self) -> bool {
        self.trimmed().len() < self.text.len()
    }
}

#[derive(Debug)]
pub(super) struct Record<'a> {
    /// Number of the line in which the record begins, from 1.
    pub(super) line: usize,
    pub(super) fields: Vec<Field<'a>>,
}

impl Record<'_> {
    /// Returns the trimmed texts of the non-empty fields.
    pub(super) fn filled(&self) -> impl Iterator<Item = &str> {
        self.fields.iter().map(Field::trimmed).filter(|text| !text.is_empty())
    }

    pub(super) fn is_blank(&self) -> bool {
        self.filled().next().is_none()
    }
}

/// An iterator over the CSV records in a text. After an error, it continues with the next line.
#[derive(Debug, Clone)]
pub(super) struct Records<'a> {
    rest: &'a str,
    /// Number of the line in which `rest` begins.
    line: usize,
    /// The character between fields. None if each record has only one field.
    pub(super) separator: Option<char>,
}

impl<'a> Records<'a> {
    pub(super) const fn new(text: &'a str, separator: Option<char>) -> Self {
        Self { rest: text, line: 1, separator }
    }

    fn is_field_end(&self, c: char) -> bool {
        c == '\n' || c == '\r' || Some(c) == self.separator
    }

    fn skip_spaces(&mut self) {
        self.rest = self.rest.trim_start_matches(|c: char| c.is_whitespace() && !self.is_field_end(c));
    }

    fn skip_line(&mut self) {
        let end = &self.rest[self.rest.find(['\r', '\n']).unwrap_or(self.rest.len())..];
        self.rest = end.strip_prefix("\r\n").or(end.get(1..)).unwrap_or_default();
        self.line += 1;
    }

    fn read_fields(&mut self) -> anyhow::Result<Vec<Field<'a>>> {
        let mut fields = Vec::new();
        loop {
            let start = self.rest;
            self.skip_spaces();
            fields.push(if self.rest.starts_with('"') { self.read_quoted()? } else { self.read_bare(start) });
            match self.separator.and_then(|separator| self.rest.strip_prefix(separator)) {
                Some(rest) => self.rest = rest,
                None => return Ok(fields),
            }
        }
    }

    fn read_bare(&mut self, start: &'a str) -> Field<'a> {
        let (text, rest) = start.split_at(start.find(|c| self.is_field_end(c)).unwrap_or(start.len()));
        self.rest = rest;
        Field { text: text.into(), is_quoted: false }
    }

    fn read_quoted(&mut self) -> anyhow::Result<Field<'a>> {
        let (content, line, mut end) = (&self.rest[1..], self.line, 0);
        loop {
            let Some(quote) = content[end..].find('"') else { bail!("line {line}: a quote is never closed") };
            end += quote;
            if !content[end + 1..].starts_with('"') {
                break;
            }
            end += 2;
        }
        let text = &content[..end];
        self.rest = &content[end + 1..];
        self.line += text.matches(['\r', '\n']).count() - text.matches("\r\n").count();
        self.skip_spaces();
        if self.rest.starts_with(|c| !self.is_field_end(c)) {
            bail!("line {line}: a quoted field goes on after its closing quote; write a quote in it as \"\"");
        }
        Ok(Field {
            text: if text.contains('"') { text.replace("\"\"", "\"").into() } else { text.into() },
            is_quoted: true,
        })
    }
}

impl<'a> Iterator for Records<'a> {
    type Item = anyhow::Result<Record<'a>>;

    fn next(&mut self) -> Option<Self::Item> {
        if self.rest.is_empty() {
            return None;
        }
        let line = self.line;
        let fields = self.read_fields();
        self.skip_line();
        Some(fields.map(|fields| Record { line, fields }))
    }
}
