//! Tables for people. If one is too wide for the terminal, its longest cells wrap. In a pipe, each row is one line.

use comfy_table::{ContentArrangement, Row, Table, presets};

use super::output::{StdoutPrinter, escape_line, print_note};

/// Spaces between two columns.
const GAP: u16 = 2;
/// A cell that wraps is cut after this many lines.
const CELL_LINES_MAX: usize = 3;

/// Rows under a header.
#[derive(Debug)]
pub struct TextTable(Table);

impl TextTable {
    /// A table with these columns.
    pub fn new(header: &[&str]) -> Self {
        let mut table = Table::new();
        table
            .load_style(presets::NOTHING)
            .set_content_arrangement(ContentArrangement::Dynamic)
            .set_truncation_indicator("..")
            .set_header(header.iter().map(|name| name.to_uppercase()));

        for column in table.column_iter_mut() {
            column.set_padding((0, GAP));
        }
        Self(table)
    }

    /// Keeps each cell whole, for texts that users pass to another command.
    pub fn without_wrapping(mut self) -> Self {
        self.0.set_content_arrangement(ContentArrangement::Disabled);
        self
    }

    /// Adds a row, with a cell for each column.
    pub fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        let mut row = Row::from(cells.into_iter().map(|cell| escape_line(cell.as_ref())));
        row.max_height(CELL_LINES_MAX);
        self.0.add_row(row);
    }

    /// Writes the table, or the note `empty` to stderr if it has no rows.
    pub fn print(self, out: &mut StdoutPrinter, empty: &str) {
        if self.0.is_empty() {
            print_note(empty);
            return;
        }
        for line in self.render(out.terminal_width()).lines() {
            out.line(line);
        }
    }

    /// Writes the table as one page of a list, and the cursor of the next page to stderr.
    pub(crate) fn print_page(self, out: &mut StdoutPrinter, empty: &str, cursor: Option<String>) {
        self.print(out, empty);
        out.flush();
        if let Some(cursor) = cursor
            && !out.is_closed()
        {
            print_note(&format!("there may be more: --cursor {cursor}"));
        }
    }

    fn render(mut self, columns: Option<usize>) -> String {
        if let Some(columns) = columns {
            self.0.set_width(u16::try_from(columns).unwrap_or(u16::MAX));
        }
        self.0.trim_fmt()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn table() -> TextTable {
        let mut table = TextTable::new(&["id", "state", "error"]);
        table.add_row(["1-abcde", "dead", &"a long message ".repeat(10)]);
        table.add_row(["order 7 界", "scheduled", ""]);
        table
    }

    #[test]
    fn in_a_pipe_nothing_is_cut() {
        let text = table().render(None);
        let lines: Vec<&str> = text.lines().collect();

        assert_eq!(lines[0], "ID          STATE      ERROR");
        assert_eq!(lines[1].matches("a long message").count(), 10);
        assert_eq!(lines[2], "order 7 界  scheduled");
    }

    #[test]
    fn in_a_terminal_the_longest_cell_wraps() {
        let expected = "\
ID          STATE      ERROR
1-abcde     dead       a long message a
                       long message a
                       long message a..
order 7 界  scheduled";
        assert_eq!(table().render(Some(41)), expected);
    }

    #[test]
    fn a_cell_stays_on_its_line() {
        let mut table = TextTable::new(&["a"]);
        table.add_row(["x\ny\u{1b}[31m"]);
        assert_eq!(table.render(None), "A\nx\\ny\\u{1b}[31m");
    }
}
