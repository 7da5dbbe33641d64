//! Asks before an action that cannot be undone.

use maud::{Markup, html};

/// The dialog that a button with `popovertarget=(id)` opens. `keep` is the label that closes it without `action`.
pub(crate) fn question(id: &str, title: &str, text: Markup, action: Markup, keep: &str) -> Markup {
    let title_id = format!("{id}-title");
    html! {
        div id=(id) popover role="dialog" aria-labelledby=(title_id) {
            h2 id=(title_id) { (title) }
            (text)
            p.row { (action) " " button type="button" popovertarget=(id) popovertargetaction="hide" autofocus { (keep) } }
        }
    }
}
