//! The dialog that confirms an action that cannot be undone.

use maud::{Html, html};

/// The dialog that a button with `popovertarget=(id)` opens. `action` is its confirming button.
pub(crate) fn confirmation_dialog(
    id: &str,
    title: &str,
    text: Html,
    action: Html,
    close_label: &str,
) -> Html {
    // A prefix, because `id` can end with a user's name, and any suffix could make it that of
    // another dialog.
    let title_id = format!("title-{id}");
    html! {
        div id=(id) popover role="dialog" aria-labelledby=(title_id) {
            h2 id=(title_id) { (title) }
            (text)
            p.row {
                (action) " "
                button type="button" popovertarget=(id) popovertargetaction="hide" autofocus {
                    (close_label)
                }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn no_heading_takes_the_id_of_another_dialog() {
        let dialog =
            |id| confirmation_dialog(id, "Remove?", html! {}, html! {}, "Keep").into_string();
        let page = dialog("remove-nightly") + &dialog("remove-nightly-title");
        assert_eq!(
            page.matches(r#" id="remove-nightly-title""#).count(),
            1,
            "{page}"
        );
    }
}
