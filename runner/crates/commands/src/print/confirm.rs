//! Asks for confirmation before a deletion.

use std::io::{BufRead, IsTerminal, Write};

use hourhand_admin::operate::exit::ActionError;

/// Asks on the terminal. Without a terminal the command needs `--yes`.
///
/// # Errors
/// When the answer is no, or there is no terminal.
pub(crate) async fn confirm(
    command: &str,
    question: impl AsyncFnOnce() -> Result<String, ActionError>,
) -> Result<(), ActionError> {
    if !std::io::stdin().is_terminal() {
        return Err(ActionError::usage(format!(
            "{command}: expected --yes, as there is no terminal to ask"
        )));
    }

    if ask_yes_no(&question().await?) {
        Ok(())
    } else {
        Err(ActionError::failed("nothing was deleted"))
    }
}

/// Prints a question, and returns whether the answer is yes. Blocking.
pub fn ask_yes_no(question: &str) -> bool {
    let mut stderr = std::io::stderr();
    let asked = stderr
        .write_all(question.as_bytes())
        .and_then(|()| stderr.flush());

    let mut answer = String::new();
    let read = asked.and_then(|()| std::io::stdin().lock().read_line(&mut answer));
    read.is_ok() && matches!(answer.trim(), "y" | "Y" | "yes")
}
