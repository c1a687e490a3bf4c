//! Modules that replace one another. All are made from `notes.wat`, with different parts inserted.

/// The parts that differ between the modules made from `notes.wat`. `init`, `snapshot` and `restore` are hooks:
/// instructions at the beginning of these exports.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Notes {
    pub(crate) description: &'static str,
    /// How much each request adds to the module's counter of calls.
    pub(crate) step: u32,
    pub(crate) init: &'static str,
    pub(crate) snapshot: &'static str,
    pub(crate) restore: &'static str,
}

pub(crate) const V1: Notes = Notes {
    description: "app=notes version=1 schema=1 accepts_from=1,2",
    step: 1,
    init: "",
    snapshot: "",
    restore: "",
};

pub(crate) const V2: Notes = Notes { description: "app=notes version=2 schema=2 accepts_from=1,2", step: 10, ..V1 };

pub(crate) const LOOP: &str = "(loop $ever (br $ever))";
pub(crate) const BOMB: &str =
    "(loop $more (br_if $more (i32.ne (memory.grow (i32.const 1)) (i32.const -1)))) (unreachable)";
pub(crate) const REFUSE: &str = "(call $panic_text) (return (i32.const 7))";
pub(crate) const PANIC: &str = "(call $panic_text) (unreachable)";
/// A hook that traps after the first chunk of the state.
pub(crate) const LATE: &str = "(if (global.get $at) (then (call $panic_text) (unreachable)))";
pub(crate) const OUT_OF_BOUNDS: &str = "(drop (i32.load (i32.const -4)))";
/// A hook that overwrites the module's state before the export does anything else.
pub(crate) const WRITE: &str =
    "(memory.fill (i32.const 131056) (i32.const 0xff) (i32.const 16)) (global.set $length (i32.const 3))";

impl Notes {
    pub(crate) fn wasm(&self) -> Vec<u8> {
        wat::parse_str(self.text()).expect("it is valid")
    }

    pub(crate) fn text(&self) -> String {
        let Self { description, step, init, snapshot, restore } = self;
        include_str!("notes.wat")
            .replace("{description}", description)
            .replace("{describe}", &((16u64 << 32) | description.len() as u64).to_string())
            .replace("{step}", &step.to_string())
            .replace("{init}", init)
            .replace("{snapshot}", snapshot)
            .replace("{restore}", restore)
    }
}
