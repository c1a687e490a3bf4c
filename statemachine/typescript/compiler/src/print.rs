//! Emits JavaScript, with a map from byte offsets to source lines.

use swc_common::{LineCol, SourceMap, sync::Lrc};
use swc_ecma_ast::Program;
use swc_ecma_codegen::{Config, Emitter, text_writer::JsWriter};

use crate::compile::File;

/// Returns the `code` and `lines` fields of a `Script`. swc's helper functions come first, and map to line 0.
pub(crate) fn print(file: &File<'_>, program: &Program) -> (String, Vec<(usize, usize)>) {
    let (cm, mut code, mut mappings) = (Lrc::<SourceMap>::default(), Vec::new(), Vec::new());
    let mut wr = JsWriter::new(cm.clone(), "\n", &mut code, Some(&mut mappings));
    wr.set_indent_str(" ");
    Emitter { cfg: Config::default(), cm, comments: None, wr }.emit_program(program).expect("it writes to memory");
    let code = String::from_utf8(code).expect("swc writes strings");

    // The mappings are in output order, and their columns count UTF-16 code units.
    let (mut lines, mut characters, mut place) = (vec![(0, 0)], code.char_indices(), (0, 0));
    for (position, LineCol { line, col }) in mappings.into_iter().filter(|(position, _)| !position.is_dummy()) {
        while place < (line, col)
            && let Some((_, character)) = characters.next()
        {
            place = match character {
                '\n' | '\r' => (place.0 + 1, 0),
                _ => (place.0, place.1 + character.len_utf16() as u32),
            };
        }
        if !position.is_reserved_for_comments() && position.0 != u32::MAX {
            lines.push((characters.offset(), file.line(position)));
        }
    }
    lines.dedup_by_key(|(_, line)| *line);
    (code, lines)
}
