//! Autocompletion and "did you mean" links for the kinds and queues that a viewer may filter by.

use std::collections::BTreeSet;

use hourhand_core::names::Name;
use hourhand_store::NamespaceCounts;
use maud::{Html, html};

use crate::api::access::tokens::ApiCaller;
use crate::api::query::QueryParams;
use crate::dashboard::parts::text::link;

/// Most suggestions for a field.
const SUGGESTED_MAX: usize = 200;
/// Most names that are offered for a part of a name.
const OFFERED_MAX: usize = 20;

/// The parameters without spaces around names and around the text.
pub(crate) fn trim_params(query: &QueryParams) -> QueryParams {
    let trimmed_values = ["kind", "queue", "runner", "q"]
        .map(|name| (name, query.text(name).unwrap_or_default().trim()));
    query.with(&trimmed_values)
}

/// The suggestions for the filter fields `kind` and `queue`.
pub(crate) struct KindAndQueueSuggestions<'a> {
    params: &'a QueryParams,
    fields: [FilterFieldSuggestions<'a>; 2],
}

struct FilterFieldSuggestions<'a> {
    parameter: &'static str,
    known: BTreeSet<&'a str>,
    /// The known names that have all typed words. Empty if a known name was typed.
    offered: Vec<&'a str>,
    can_list: bool,
}

impl<'a> FilterFieldSuggestions<'a> {
    fn new(
        parameter: &'static str,
        params: &QueryParams,
        known: impl Iterator<Item = &'a Name>,
        is_allowed: impl Fn(&Name) -> bool,
    ) -> Self {
        let known: BTreeSet<&str> = known
            .filter(|name| is_allowed(name))
            .map(Name::as_str)
            .collect();
        let Some(typed) = params
            .text(parameter)
            .filter(|typed| !known.contains(typed))
        else {
            return Self {
                parameter,
                known,
                offered: Vec::new(),
                can_list: true,
            };
        };

        let words = typed.to_lowercase();
        let has_all_words = |name: &&str| {
            words
                .split_whitespace()
                .all(|word| name.to_lowercase().contains(word))
        };
        let offered: Vec<&str> = known
            .iter()
            .copied()
            .filter(has_all_words)
            .take(OFFERED_MAX + 1)
            .collect();

        // Counts may lack a name. One outside the token's bounds is rejected, unless it is a part
        // of one inside.
        let can_list = typed
            .parse()
            .is_ok_and(|name| is_allowed(&name) || offered.is_empty());
        Self {
            parameter,
            known,
            offered,
            can_list,
        }
    }
}

impl<'a> KindAndQueueSuggestions<'a> {
    pub(crate) fn new(
        caller: &ApiCaller,
        counts: &'a NamespaceCounts,
        params: &'a QueryParams,
    ) -> Self {
        let is_allowed_queue = |queue: &Name| caller.may_use_queue(queue);
        let allowed_queues = || {
            counts
                .queues
                .iter()
                .filter(|counts| is_allowed_queue(&counts.queue))
        };
        let kinds = allowed_queues().flat_map(|counts| &counts.kinds);

        let fields = [
            FilterFieldSuggestions::new("kind", params, kinds, |kind| caller.may_use_kind(kind)),
            FilterFieldSuggestions::new(
                "queue",
                params,
                allowed_queues().map(|counts| &counts.queue),
                is_allowed_queue,
            ),
        ];
        Self { params, fields }
    }

    /// Whether the typed names can be used in a query to the store.
    pub(crate) fn can_list(&self) -> bool {
        self.fields.iter().all(|field| field.can_list)
    }

    /// The lists `kind-names` and `queue-names`, for the inputs.
    pub(crate) fn datalists(&self) -> Html {
        html! {
            @for field in &self.fields {
                datalist id={ (field.parameter) "-names" } {
                    @for name in field.known.iter().take(SUGGESTED_MAX) { option value=(name) {} }
                }
            }
        }
    }

    /// Links to the page with this path, for each name of which a part was typed.
    pub(crate) fn did_you_mean_links(&self, path: &str) -> Html {
        let with_offers = self.fields.iter().filter(|field| !field.offered.is_empty());

        html! {
            @for FilterFieldSuggestions { parameter, offered, .. } in with_offers {
                p.row.more {
                    span { "Did you mean the " (parameter) }
                    @for name in offered.iter().take(OFFERED_MAX) {
                        " "
                        a.button href=(link(path, &self.params.with(&[(parameter, name)]).pairs())) {
                            (name)
                        }
                    }
                    @if offered.len() > OFFERED_MAX {
                        " " span.dim { "and others: type more of the name" }
                    }
                }
            }
        }
    }
}
