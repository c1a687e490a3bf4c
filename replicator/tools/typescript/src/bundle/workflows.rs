//! Detects whether a service uses workflows, and lints its code accordingly.
//!
//! For example, a service that imports "replicator/workflows" gets that part of the runtime, and must not have a
//! `finally` around an `await`. A service without workflows doesn't evaluate the workflow runtime.

use std::fmt::Write as _;

use anyhow::{Result, bail, ensure};
use statemachine_wire::compiler::{Finalizer, Script};

/// The name of "replicator/workflows" in the engine.
pub(super) const MODULE: &str = "replicator:/workflows/module.js";

const OUTDATED: &str = "import `workflow` from \"replicator/workflows\". There, a cancellation throws nothing: move the \
    clean-up from `catch` to cx.undo(), and from `finally` to cx.atEnd(). Waiting runs go on. docs/changelog.md has \
    the steps";

#[derive(Debug, Default)]
pub(crate) struct Workflows {
    is_imported: bool,
    /// File and line of the first import of `workflow` from "replicator".
    outdated_import: Option<String>,
    /// An error message for each cleanup block, such as `finally`, that a stopped workflow run would skip.
    finalizers: String,
    /// An error message for each `cx.waitFor` that is visibly one of several waits.
    raced_waits: String,
}

impl Workflows {
    pub(super) fn add(&mut self, file: &str, script: &Script) {
        for import in &script.imports {
            self.is_imported |= import.specifier == "replicator/workflows";
            if import.specifier == "replicator" && import.names.iter().any(|name| name == "workflow") {
                self.outdated_import.get_or_insert_with(|| format!("{file}:{}", import.line));
            }
        }
        for line in &script.raced_waits {
            let _ = writeln!(self.raced_waits, "{file}:{line}: cx.waitFor must be all that the run waits for");
        }
        for Finalizer { line, keyword, action } in &script.finalizers {
            let _ = writeln!(
                self.finalizers,
                "{file}:{line}: a stopped run stays at its `await`, and would skip this `{keyword}`. \
                 Write this before the wait instead:\n  cx.atEnd({action});"
            );
        }
    }

    /// Returns the workflow runtime's module if the service needs it. It must be evaluated before the author's files.
    pub(crate) fn module(&self) -> Option<&'static str> {
        self.is_imported.then_some(MODULE)
    }

    /// Fails at code that can't work in a workflow run.
    pub(crate) fn check(&self) -> Result<()> {
        if let Some(place) = &self.outdated_import {
            bail!("{place}: {OUTDATED}");
        }
        ensure!(
            !self.is_imported || self.finalizers.is_empty(),
            "{}That runs at the end of the run. If it must run sooner, as in a loop, \
             see docs/reference/workflows.md#finally.\n\
             If skipping it does no harm, or no such run gets there, put the comment `// harmless` on its line",
            self.finalizers
        );
        ensure!(
            !self.is_imported || self.raced_waits.is_empty(),
            "{}If the signal comes only once, write cx.peek, which leaves it queued. For several values or a deadline, \
             await each cx.waitFor by itself, with timeoutMs. Give {{ always: true }} only to a wait whose value your \
             code always uses",
            self.raced_waits
        );
        Ok(())
    }
}
