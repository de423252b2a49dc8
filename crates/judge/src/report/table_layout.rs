//! Tables without borders, for reports and summaries.

use comfy_table::{CellAlignment, Row, Table, presets};
use std::ops::Range;

/// Formats a table in which each line ends with a newline. The columns with an index in `figures` are aligned on the right.
pub fn table(header: impl Into<Row>, rows: impl IntoIterator<Item: Into<Row>>, figures: Range<usize>) -> String {
    let mut table = Table::new();
    table.load_style(presets::NOTHING).set_header(header).add_rows(rows);
    for (index, column) in table.column_iter_mut().enumerate() {
        let alignment = if figures.contains(&index) { CellAlignment::Right } else { CellAlignment::Left };
        column.set_padding((0, 3)).set_cell_alignment(alignment);
    }
    table.trim_fmt() + "\n"
}
