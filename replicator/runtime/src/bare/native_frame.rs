//! Reads the size of a compiled function's stack frame from its prologue, as Cranelift emits it.

/// The return address and the saved frame pointer.
const LINKAGE_BYTES: u64 = 16;
/// The instructions that hold the frame's size lie within this prefix of a function.
const PROLOGUE_BYTES_MAX: usize = 96;

/// Returns the frame size of the function whose machine code is `code`. Returns `None` on an unknown processor, or if
/// the prologue can't be parsed.
///
/// A prologue without a known instruction for the size counts as a leaf function's, which holds only the linkage.
pub(super) fn size_bytes(code: &[u8]) -> Option<u64> {
    let prologue = &code[..code.len().min(PROLOGUE_BYTES_MAX)];
    let size = match std::env::consts::ARCH {
        "x86_64" => size_on_x86_64(prologue),
        "aarch64" => size_on_aarch64(prologue),
        _ => None,
    };
    Some(LINKAGE_BYTES + size?)
}

/// Finds the size in the check of the stack limit (`add r10, SIZE`), or else in `sub rsp, SIZE`.
fn size_on_x86_64(prologue: &[u8]) -> Option<u64> {
    let code = prologue.strip_prefix(&[0x55, 0x48, 0x89, 0xe5])?; // push rbp; mov rbp, rsp
    for (offset, opcode) in code.windows(3).enumerate() {
        let operand = &code[offset + 3..];
        match *opcode {
            [0x48, 0x81, 0xec] | [0x49, 0x81, 0xc2] => return Some(u32::from_le_bytes(*operand.first_chunk()?).into()),
            [0x48, 0x83, 0xec] | [0x49, 0x83, 0xc2] => return Some((*operand.first()?).into()),
            _ => {}
        }
    }
    Some(0)
}

/// Finds the size in the check of the stack limit, which adds it to the limit in `x16`. A size that doesn't fit into an
/// immediate is first loaded into `x17`. Only a leaf function without a frame lacks the check.
fn size_on_aarch64(prologue: &[u8]) -> Option<u64> {
    let mut x17 = None;
    for instruction in prologue.as_chunks().0.iter().copied().map(u32::from_le_bytes) {
        let field = |shift: u32, width: u32| u64::from(instruction >> shift) & ((1 << width) - 1);
        let halfword = field(5, 16) << (16 * field(21, 2));
        if instruction & 0xff80_03ff == 0x9100_0210 {
            return Some(field(10, 12) << (12 * field(22, 1))); // add x16, x16, #SIZE
        } else if instruction == 0x8b31_6210 {
            return x17; // add x16, x16, x17, uxtx
        } else if instruction & 0x7f80_001f == 0x5280_0011 {
            x17 = Some(halfword); // movz x17, #HALFWORD
        } else if instruction & 0x7f80_001f == 0x7280_0011 {
            x17 = x17.map(|loaded| loaded | halfword); // movk x17, #HALFWORD
        } else if instruction & 0xffc0_03ff == 0xb240_03f1 {
            // orr x17, xzr, #MASK, where the mask is a rotated run of ones
            x17 = Some((u64::MAX >> (63 - field(10, 6))).rotate_right(field(16, 6) as u32));
        }
    }
    Some(0)
}

#[cfg(test)]
mod tests {
    use super::size_on_aarch64;

    /// The encodings are those of GNU `as`.
    #[test]
    fn aarch64_size_is_read_from_each_form_of_the_stack_check() {
        const ADD_X17: u32 = 0x8b31_6210;
        for (instructions, size) in [
            (&[0xa9bf_7bfd, 0x9100_03fd][..], Some(0)), // stp x29, x30, [sp, #-16]!; mov x29, sp
            (&[0x9100_c210], Some(48)),                 // add x16, x16, #48
            (&[0x9140_0e10], Some(0x3000)),             // add x16, x16, #3, lsl #12
            (&[0xd293_8811, ADD_X17], Some(40_000)),    // movz x17, #40000
            (&[0x5284_6811, 0x72a0_0031, ADD_X17], Some(0x12340)), // movz w17, #0x2340; movk w17, #1, lsl #16
            (&[0xb27c_33f1, ADD_X17], Some(0x1fff0)),   // orr x17, xzr, #0x1fff0
            (&[ADD_X17], None),
        ] {
            let code: Vec<u8> = instructions.iter().flat_map(|instruction| instruction.to_le_bytes()).collect();
            assert_eq!(size_on_aarch64(&code), size, "{instructions:x?}");
        }
    }
}
