//! Tables for people, readable from 40 to 200 columns and in a pipe.
//!
//! If a table is too wide for the terminal, its longest cells are cut. If that is not enough, each row becomes a block
//! of `name: value` lines. In a pipe nothing is cut.

use super::output::{StdoutPrinter, escape_line, print_note};

/// The default of [`TextTable::column_min`].
const COLUMN_MIN: usize = 10;
/// Spaces between two columns.
const GAP: usize = 2;
/// Marks the end of a cell that was cut.
const ELLIPSIS: &str = "..";

/// Rows under a header.
#[derive(Debug)]
pub struct TextTable {
    header: Vec<&'static str>,
    rows: Vec<Vec<String>>,
    /// Columns are not cut below this width.
    column_min: usize,
}

impl TextTable {
    /// A table with these columns.
    pub fn new(header: &[&'static str]) -> Self {
        Self {
            header: header.to_vec(),
            rows: Vec::new(),
            column_min: COLUMN_MIN,
        }
    }

    /// Cuts no cell, for texts that users pass to another command.
    pub fn without_truncation(self) -> Self {
        Self {
            column_min: usize::MAX,
            ..self
        }
    }

    /// Adds a row, with a cell for each column.
    pub fn add_row(&mut self, cells: impl IntoIterator<Item = impl AsRef<str>>) {
        let cells: Vec<String> = cells.into_iter().map(|c| escape_line(c.as_ref())).collect();
        debug_assert_eq!(cells.len(), self.header.len());
        self.rows.push(cells);
    }

    /// Writes the table, or the note `empty` to stderr if it has no rows.
    pub fn print(&self, out: &mut StdoutPrinter, empty: &str) {
        if self.rows.is_empty() {
            print_note(empty);
            return;
        }
        for line in self.render(out.terminal_width()) {
            out.line(&line);
        }
    }

    /// Writes the table as one page of a list, and the cursor of the next page to stderr.
    pub(crate) fn print_page(&self, out: &mut StdoutPrinter, empty: &str, cursor: Option<String>) {
        self.print(out, empty);
        out.flush();
        if let Some(cursor) = cursor
            && !out.is_closed()
        {
            print_note(&format!("there may be more: --cursor {cursor}"));
        }
    }

    fn render(&self, columns: Option<usize>) -> Vec<String> {
        let mut widths: Vec<usize> = self.header.iter().map(|h| h.len()).collect();
        for row in &self.rows {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = (*width).max(display_width(cell));
            }
        }

        if let Some(columns) = columns
            && !shrink_to_fit(&mut widths, columns, self.column_min)
        {
            return self.render_as_blocks();
        }

        let header: Vec<String> = self.header.iter().map(|h| h.to_uppercase()).collect();
        std::iter::once(&header)
            .chain(&self.rows)
            .map(|cells| align_row(cells, &widths))
            .collect()
    }

    fn render_as_blocks(&self) -> Vec<String> {
        let label_width = self.header.iter().map(|h| h.len()).max().unwrap_or(0) + 1;
        let mut lines = Vec::new();
        for (index, row) in self.rows.iter().enumerate() {
            if index > 0 {
                lines.push(String::new());
            }
            for (header, cell) in self.header.iter().zip(row) {
                let label = format!("{header}:");
                let line = format!("{label:label_width$} {cell}");
                lines.push(line.trim_end().to_owned());
            }
        }
        lines
    }
}

/// Cuts the widest columns until all fit into `columns`. False if they cannot fit.
fn shrink_to_fit(widths: &mut [usize], columns: usize, column_min: usize) -> bool {
    let gaps = GAP * widths.len().saturating_sub(1);
    loop {
        let total: usize = widths.iter().sum::<usize>() + gaps;
        if total <= columns {
            return true;
        }

        let Some(widest) = widths.iter_mut().filter(|w| **w > column_min).max() else {
            return false;
        };
        let excess = total - columns;
        let spare = *widest - column_min;
        // Small steps spread the loss over all wide columns.
        let max_step = (*widest / 4).max(1);
        *widest -= excess.min(spare).min(max_step);
    }
}

fn align_row(cells: &[String], widths: &[usize]) -> String {
    let mut line = String::new();
    for (cell, width) in cells.iter().zip(widths) {
        let cell = truncate(cell, *width);
        line.push_str(&cell);
        line.extend(std::iter::repeat_n(' ', width - display_width(&cell) + GAP));
    }
    line.truncate(line.trim_end().len());
    line
}

/// `text` in at most `width` columns, with `..` where it was cut.
fn truncate(text: &str, width: usize) -> String {
    if display_width(text) <= width {
        return text.to_owned();
    }

    let mut kept = String::new();
    for c in text.chars() {
        let char_width = display_width(c.encode_utf8(&mut [0; 4]));
        if display_width(&kept) + char_width + ELLIPSIS.len() > width {
            break;
        }
        kept.push(c);
    }
    kept + ELLIPSIS
}

fn display_width(text: &str) -> usize {
    unicode_width::UnicodeWidthStr::width(text)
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
        let lines = table().render(None);
        assert_eq!(lines[0], "ID          STATE      ERROR");
        assert!(lines[1].starts_with("1-abcde     dead       a long message"));
        assert!(lines[1].ends_with("a long message"));
        assert_eq!(lines[2], "order 7 界  scheduled");
    }

    #[test]
    fn a_terminal_is_never_overrun_from_40_to_200_columns() {
        for columns in 40..200 {
            for line in table().render(Some(columns)) {
                assert!(display_width(&line) <= columns, "{columns}: {line}");
            }
        }
        let lines = table().render(Some(40));
        assert!(lines[1].ends_with(".."), "{}", lines[1]);
        assert_eq!(lines[0].find("STATE"), lines[1].find("dead"), "aligned");
    }

    #[test]
    fn rows_that_cannot_fit_become_blocks() {
        let lines = table().render(Some(20));
        assert_eq!(lines[..2], ["id:    1-abcde", "state: dead"]);
        assert_eq!(lines[3], "");
    }

    #[test]
    fn a_cell_stays_on_its_line() {
        let mut table = TextTable::new(&["a"]);
        table.add_row(["x\ny\u{1b}[31m"]);
        assert_eq!(table.render(None)[1], "x\\ny\\u{1b}[31m");
    }
}
