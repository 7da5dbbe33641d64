//! Small elements that many pages share.

use std::fmt::Display;

use maud::{Html, html};

use super::content::escape_keeping_cr;
use super::text::{format_count, link};
use crate::api::query::QueryParams;

/// The head of a table without columns of numbers.
pub(crate) fn table_head(titles: &[&str]) -> Html {
    html! { thead { tr { @for title in titles { th { (title) } } } } }
}

/// A cell with a number. A phone shows the label in place of the column's title.
pub(crate) fn count_cell(label: &str, count: u64) -> Html {
    html! { td.n.zero[count == 0] data-label=(label) { (format_count(count)) } }
}

pub(crate) fn hidden(name: &str, value: impl Display) -> Html {
    html! { input type="hidden" name=(name) value=(value.to_string()); }
}

/// A long text as it is, in a box that scrolls.
pub(crate) fn text_box(label: &str, text: &str) -> Html {
    // The browser drops the first line end.
    html! { pre.box tabindex="0" role="region" aria-label=(label) { "\n" (escape_keeping_cr(text)) } }
}

/// One of the links that choose a view.
pub(crate) fn tab(url: &str, is_current: bool, label: Html) -> Html {
    html! { a href=(url) aria-current=[is_current.then_some("true")] { (label) } }
}

/// The form that filters the page with this path.
pub(crate) fn filter_form(path: &str, fields: Html) -> Html {
    let url = link(path, &[]);
    html! {
        form.filters action=(url) aria-label="Filter" {
            (fields)
            button.main { "Filter" } " "
            a.button href=(url) { "Reset" }
        }
    }
}

/// A field of a [`filter_form`]. The browser suggests the values of the list `NAME-names`, if the page has one.
pub(crate) fn filter_field(
    name: &str,
    label: &str,
    params: &QueryParams,
    placeholder: &str,
) -> Html {
    html! {
        div {
            label for={ "f-" (name) } { (label) }
            input id={ "f-" (name) } name=(name) value=[params.text(name)] placeholder=(placeholder)
                list={ (name) "-names" } autocomplete="off";
        }
    }
}

/// A shell command, with a button that copies it.
pub(crate) fn copyable_command(number: usize, command: &str) -> Html {
    html! {
        div.command {
            pre.box id={ "command-" (number) } { (command) }
            button type="button" data-copy={ "#command-" (number) } aria-label={ "Copy command " (number) } hidden { "Copy" }
        }
    }
}

/// The time of a page that updates itself, with the button that pauses the updates.
pub(crate) fn live_timestamp(time: Html) -> Html {
    html! {
        p.as-of {
            span { span #live-word { "As of" } " " (time) }
            button #live-pause type="button" hidden { "Pause updates" }
        }
    }
}
