//! Wraps text to the width of a terminal.

use unicode_segmentation::UnicodeSegmentation as _;
use unicode_width::UnicodeWidthStr as _;

/// The ANSI reset sequence. Every styled text of this program ends with it.
const PLAIN: &str = "\x1b[0m";

/// An unbreakable unit of text: a grapheme cluster, or an ANSI escape sequence that sets the style.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Piece<'a> {
    Visible(&'a str),
    Colour(&'a str),
}

impl<'a> Piece<'a> {
    const fn text(self) -> &'a str {
        match self {
            Piece::Visible(text) | Piece::Colour(text) => text,
        }
    }

    fn columns(self) -> usize {
        match self {
            // An emoji sequence may be drawn as a single glyph, so cap the width at two columns.
            Piece::Visible(text) => text.width().min(2),
            Piece::Colour(_) => 0,
        }
    }
}

fn pieces(mut rest: &str) -> impl Iterator<Item = Piece<'_>> {
    std::iter::from_fn(move || {
        let is_colour = rest.starts_with("\x1b[");
        let end = match is_colour {
            true => rest.find('m').map_or(rest.len(), |end| end + 1),
            false => rest.graphemes(true).next()?.len(),
        };
        let (piece, after) = rest.split_at(end);
        rest = after;
        Some(if is_colour { Piece::Colour(piece) } else { Piece::Visible(piece) })
    })
}

/// Returns how many columns a text takes. Escape sequences for colours take none.
pub(super) fn width(text: &str) -> usize {
    pieces(text).map(Piece::columns).sum()
}

/// Returns the beginning of a text that fits into `columns`.
pub(super) fn cut(text: &str, columns: usize) -> String {
    rows(text, columns, 0).swap_remove(0)
}

/// Wraps `text` to `columns`, at spaces where possible. Continuation rows are indented by `indent` spaces. Each row
/// resets its ANSI styles at the end.
pub(super) fn rows(text: &str, columns: usize, indent: usize) -> Vec<String> {
    let (mut rows, mut colours, columns) = (Vec::new(), String::new(), columns.max(2));
    for line in text.split('\n') {
        let pieces: Vec<Piece<'_>> = pieces(line).collect();
        let (mut rest, mut blanks) = (&pieces[..], 0);
        loop {
            let (row, after) = rest.split_at(fitting(rest, columns - blanks));
            // The blank between two words isn't shown at the end of a row.
            let row = row.strip_suffix(&[Piece::Visible(" ")]).filter(|_| !after.is_empty()).unwrap_or(row);
            let mut shown = " ".repeat(blanks) + &colours;
            for piece in row {
                shown.push_str(piece.text());
                match piece {
                    Piece::Colour(PLAIN) => colours.clear(),
                    Piece::Colour(colour) => colours.push_str(colour),
                    Piece::Visible(_) => {}
                }
            }
            if !colours.is_empty() {
                shown.push_str(PLAIN);
            }
            rows.push(shown);
            (rest, blanks) = (after, indent.min(columns / 2));
            if rest.is_empty() {
                break;
            }
        }
    }
    rows
}

/// Returns how many `pieces` go into the next row: all if they fit, or else up to the last space, or else as many as
/// fit.
fn fitting(pieces: &[Piece<'_>], columns: usize) -> usize {
    let (mut used, mut after_space) = (0, None);
    for (at, piece) in pieces.iter().enumerate() {
        let is_space = *piece == Piece::Visible(" ") && pieces[..at].iter().any(|before| before.text() != " ");
        used += piece.columns();
        if used > columns {
            return if is_space { at + 1 } else { after_space.unwrap_or(at).max(1) };
        }
        if is_space {
            after_space = Some(at + 1);
        }
    }
    pieces.len()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lines_are_broken_between_words() {
        assert_eq!(rows("one two three", 8, 2), ["one two", "  three"]);
        assert_eq!(rows("one two three", 7, 0), ["one two", "three"]);
        assert_eq!(rows("unbreakable", 5, 0), ["unbre", "akabl", "e"]);
        assert_eq!(rows("a\n\nb", 8, 2), ["a", "", "b"]);
        assert_eq!(rows("", 8, 2), [""]);
        assert_eq!(rows("exactly8", 8, 0), ["exactly8"]);
    }

    #[test]
    fn code_keeps_its_indentation() {
        assert_eq!(rows("if ready:\n    go_on()", 20, 2), ["if ready:", "    go_on()"]);
        assert_eq!(rows("    unbreakable", 8, 0), ["    unbr", "eakable"]);
    }

    #[test]
    fn wide_characters_take_two_columns() {
        assert_eq!(rows("漢字漢字", 5, 0), ["漢字", "漢字"]);
        assert_eq!((width("👩‍💻é"), cut("漢字漢", 3)), (3, "漢".to_owned()));
    }

    #[test]
    fn colours_go_on_in_the_next_row() {
        assert_eq!(rows("\x1b[1mab cd\x1b[0m e", 3, 0), ["\x1b[1mab\x1b[0m", "\x1b[1mcd\x1b[0m", "e"]);
        assert_eq!(width("\x1b[1mab\x1b[0m"), 2);
    }
}
