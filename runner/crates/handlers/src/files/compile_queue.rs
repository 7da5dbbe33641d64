//! The order in which modules are compiled: those with overdue jobs first. No IO, no clock.

use std::collections::{BTreeSet, VecDeque};

use hourhand_core::names::Name;

use super::loader::ModuleLoadRequest;

/// A module that waits for the compiler.
pub(crate) struct WaitingCompilation {
    pub(crate) request: ModuleLoadRequest,
    /// The kinds that it is expected to serve.
    kinds: Vec<Name>,
    pub(crate) has_overdue_jobs: bool,
}

#[derive(Default)]
pub(crate) struct CompileQueue {
    waiting: VecDeque<WaitingCompilation>,
    overdue_kinds: BTreeSet<Name>,
}

impl CompileQueue {
    pub(crate) fn push(&mut self, request: ModuleLoadRequest, kinds: Vec<Name>) {
        let has_overdue_jobs = kinds.iter().any(|kind| self.overdue_kinds.contains(kind));
        let index = if has_overdue_jobs {
            self.waiting
                .partition_point(|module| module.has_overdue_jobs)
        } else {
            self.waiting.len()
        };

        let module = WaitingCompilation {
            request,
            kinds,
            has_overdue_jobs,
        };
        self.waiting.insert(index, module);
    }

    pub(crate) fn pop(&mut self) -> Option<WaitingCompilation> {
        self.waiting.pop_front()
    }

    /// Whether several modules wait, so that their order matters.
    pub(crate) fn has_backlog(&self) -> bool {
        self.waiting.len() > 1
    }

    /// Moves the modules of these kinds to the front, including those that are pushed later.
    pub(crate) fn set_overdue_kinds(&mut self, overdue_kinds: BTreeSet<Name>) {
        for module in &mut self.waiting {
            module.has_overdue_jobs = module.kinds.iter().any(|kind| overdue_kinds.contains(kind));
        }

        self.waiting
            .make_contiguous()
            .sort_by_key(|module| !module.has_overdue_jobs);
        self.overdue_kinds = overdue_kinds;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::files::path_state::FileFingerprint;

    fn names(text: &str) -> impl Iterator<Item = Name> {
        text.split_whitespace().map(|name| Name::new(name).unwrap())
    }

    fn push(queue: &mut CompileQueue, stem: &str, kinds: &str) {
        let request = ModuleLoadRequest {
            path: format!("{stem}.wasm").into(),
            stem: stem.to_owned(),
            fingerprint: FileFingerprint::fake(1, 1, 1),
            known_hashes: Vec::new(),
            needs_two_reads: false,
            previous_hash: None,
        };
        queue.push(request, names(kinds).collect());
    }

    fn order(mut queue: CompileQueue) -> Vec<String> {
        std::iter::from_fn(|| queue.pop())
            .map(|module| module.request.stem)
            .collect()
    }

    #[test]
    fn modules_with_a_due_kind_compile_first_and_the_rest_keep_their_order() {
        let mut queue = CompileQueue::default();
        push(&mut queue, "a", "a");
        push(&mut queue, "b", "b");
        push(&mut queue, "shop", "charge refund");

        queue.set_overdue_kinds(names("refund y unknown").collect());
        push(&mut queue, "x", "x");
        push(&mut queue, "y", "y");

        assert_eq!(order(queue), ["shop", "y", "a", "b", "x"]);
    }

    #[test]
    fn a_kind_that_is_no_longer_due_loses_its_precedence() {
        let mut queue = CompileQueue::default();
        queue.set_overdue_kinds(names("a").collect());
        push(&mut queue, "a", "a");
        assert!(!queue.has_backlog());
        push(&mut queue, "b", "b");
        assert!(queue.has_backlog());

        queue.set_overdue_kinds(names("b").collect());

        assert_eq!(order(queue), ["b", "a"]);
    }
}
